"""A BaseException from any callback ends process(), and its record is neither committed nor dead-lettered."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from tornado import gen

import kiel
from tests.support.processing_helpers import member
from tests.support.waiting import until


class StopScript(BaseException):
    """Streamlit stops a script with such an exception."""


def stop(*_):
    raise StopScript()


async def stop_later(*_):
    await asyncio.sleep(0)
    stop()


def reject(record):
    raise kiel.Reject("invalid")


@gen.coroutine
def wait_in_tornado_coroutine(running):
    yield running


# {case: (the consumer's settings, the arguments of process())}
CASES = {
    "handler": ({}, {"handler": stop}),
    "coroutine handler": ({}, {"handler": stop_later}),
    "batch handler": ({}, {"handler": stop, "batch_size": 10}),
    "transactional handler": ({}, {"handler": stop, "transactional_id": "billing-1"}),
    "deserializer": ({"deserializer": stop}, {"handler": id}),
    "on_failure": ({}, {"handler": reject, "on_failure": stop, "max_attempts": 1}),
    "coroutine on_failure": ({}, {"handler": reject, "on_failure": stop_later}),
    "post_rebalance_callback": ({"post_rebalance_callback": stop}, {"handler": id}),
}


@pytest.fixture
def cluster(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.create_topic("dlq.billing.orders", 1)
    for number in range(3):
        kiel_cluster.produce("orders", number, key="a")
    yield kiel_cluster
    logbook.expect("process() stopped with an error")
    logbook.allow("post_rebalance_callback failed")


async def values_after_stop(cluster, settings, arguments, count=3):
    """Return what the next member handles."""
    consumer = member(cluster.brokers, **settings)
    with pytest.raises(kiel.KielError, match="raised StopScript.*ends process") as raised:
        await wait_in_tornado_coroutine(consumer.process(**arguments))
    await consumer.close()
    assert isinstance(raised.value.__cause__, StopScript)
    handled = []
    async with member(cluster.brokers) as successor:
        successor.process(lambda record: handled.append(record.value), max_attempts=1)
        await until(lambda: len(handled) == count)
    assert cluster.values("dlq.billing.orders") == []
    return handled


@pytest.mark.parametrize("case", CASES)
def test_base_exception_ends_process_and_redelivers_the_record(cluster, case):
    assert asyncio.run(values_after_stop(cluster, *CASES[case])) == [0, 1, 2]


def test_base_exception_in_an_executor_ends_process(cluster):
    with ThreadPoolExecutor(1) as pool:
        assert asyncio.run(values_after_stop(cluster, {}, {"handler": stop, "executor": pool})) == [0, 1, 2]


@pytest.mark.parametrize("on_event", [stop, stop_later])
def test_base_exception_in_on_event_ends_process_and_commits_the_finished_record(cluster, on_event):
    async def handle(record):
        await asyncio.sleep(record.offset)

    assert asyncio.run(values_after_stop(cluster, {}, {"handler": handle, "on_event": on_event}, 2)) == [1, 2]
