"""Awaitable results of response handlers, rebalance callbacks, assignors and allocators are awaited or rejected."""

import asyncio
import concurrent.futures

import pytest
from tornado import gen

import kiel
from kiel.clients.client import Client
from kiel.protocol.chunked_decoder import finish
from kiel.protocol.metadata import MetadataRequest
from kiel.zookeeper import shares
from tests.support.clients import GROUP, member_of
from tests.support.group_scripts import committed, scripted_group
from tests.support.loop import on_loop
from tests.support.waiting import failure, until
from tests.support.zookeeper import LONG_SESSION_MS


def native(function):
    async def callback(*arguments):
        await asyncio.sleep(0)
        return function(*arguments)

    return callback


def undecorated(function):
    def callback(*arguments):
        yield gen.moment
        return function(*arguments)

    return callback


def tornado_coroutine(function):
    return gen.coroutine(undecorated(function))


def in_executor(function):
    def callback(*arguments):
        future = concurrent.futures.Future()

        def run():
            try:
                future.set_result(function(*arguments))
            except Exception as error:
                future.set_exception(error)

        asyncio.get_running_loop().run_in_executor(None, run)
        return future

    return callback


each_awaitable = pytest.mark.parametrize("wrap", [native, tornado_coroutine, in_executor])


async def consume_until_error(consumer):
    while True:
        await consumer.consume("t")


@each_awaitable
@on_loop()
def test_send_awaits_response_handler(wrap):
    with scripted_group(brokers=1) as cluster:
        client = Client(cluster.addresses)
        yield client.connect()
        client.handle_metadata_response = wrap(lambda response: response.cluster_id)
        assert (yield client.send({1: MetadataRequest(topics=[])})) == {1: "scripted"}
        client.handle_metadata_response = wrap(lambda response: 1 / 0)
        assert isinstance((yield failure(client.send({1: MetadataRequest(topics=[])}))), ZeroDivisionError)
        yield client.close()


@on_loop()
def test_close_cancels_hanging_response_handler():
    with scripted_group(brokers=1) as cluster:
        client = Client(cluster.addresses)
        responses = []
        never = asyncio.Future()
        client.handle_metadata_response = lambda response: responses.append(response) or never
        yield client.connect()
        sending = client.send({1: MetadataRequest(topics=[])})
        yield until(lambda: responses)
        yield client.close()
        assert isinstance((yield sending)[1], kiel.ClosedError) and never.cancelled()


@pytest.mark.parametrize("wrap", [native, tornado_coroutine, in_executor])
@on_loop()
def test_post_rebalance_callback_sets_offsets(wrap):
    with scripted_group(brokers=1) as cluster:
        callback = wrap(lambda consumer, old, new: dict.fromkeys(new, 1))
        consumer = yield member_of(cluster, post_rebalance_callback=callback)
        yield until(lambda: committed(cluster) == {0: 1, 1: 1})
        yield consumer.close()


@each_awaitable
@on_loop()
def test_pre_rebalance_callback_finishes_before_revocation(wrap):
    with scripted_group(brokers=1) as cluster:
        seen = []
        callback = wrap(lambda consumer, revoked: seen.append(consumer.allocation))
        consumer = yield member_of(cluster, pre_rebalance_callback=callback)
        yield consumer.determine_offsets("t")
        yield consumer.close()
        assert seen == [{"t": [0, 1]}]


@pytest.mark.parametrize("name", ["pre_rebalance_callback", "post_rebalance_callback"])
@on_loop()
def test_generator_rebalance_callback_is_rejected(name, logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, **{name: undecorated(lambda *arguments: None)})
        yield until(lambda: consumer.allocation)
        cluster.group(GROUP).rebalance()
        error = yield failure(consume_until_error(consumer))
        assert isinstance(error, kiel.ConfigurationError) and name in str(error) and "generator" in str(error)
        yield consumer.close()
    logbook.expect("rebalance callback")


@pytest.mark.parametrize("method", ["metadata", "read_metadata", "assign", "write_assignment", "read_assignment"])
@on_loop()
def test_asynchronous_assignor_is_rejected(method, logbook):
    assignor = kiel.RangeProtocol()
    setattr(assignor, method, native(getattr(assignor, method)))
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, membership_protocol=assignor, rebalance_max_retries=1)
        error = yield failure(consume_until_error(consumer))
        assert isinstance(error, kiel.AllocationError) and method + "() returned an awaitable" in str(error)
        yield consumer.close()
    logbook.allow("lost membership")


@each_awaitable
@on_loop()
def test_asynchronous_allocator_is_rejected(wrap):
    with pytest.raises(kiel.AllocationError, match="allocator_fn returned an awaitable"):
        finish(shares.share_out(wrap(kiel.naive_allocator), {"a": None}, {"t:0": ("t", 0)}))


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [native, tornado_coroutine, in_executor, undecorated])
@on_loop()
def test_allocator_listener_failure_is_logged(wrap, zookeeper, logbook):
    options = dict(on_rebalance=wrap(lambda: 1 / 0), session_timeout_ms=LONG_SESSION_MS)
    allocator = kiel.PartitionAllocator(zookeeper.address, wrap.__name__, "a", **options)
    yield allocator.start({"t": [0]})
    yield until(lambda: logbook.records and allocator.allocation)
    yield allocator.stop()
    yield until(lambda: not allocator._callbacks)
    assert logbook.records[0].exc_info[0] is (kiel.ConfigurationError if wrap is undecorated else ZeroDivisionError)
    logbook.expect("on_rebalance callback")
