"""A request times out only if its connection is silent, however long the transfer takes."""

import socket
import time

import pytest
from tornado import gen

from kiel.connection import tls
from kiel.exc import RequestTimeoutError
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from kiel.runtime import clock
from tests.support.certificates import Authority, server_context
from tests.support.clients import consumer_of
from tests.support.connections import SETTINGS, connected, metadata_request
from tests.support.loop import on_loop
from tests.support.scripted import Late, Never, ScriptedBroker, Skip, frame_of
from tests.support.waiting import failure, until

TIMEOUT = SETTINGS.request_timeout
PIECES = 8


def trickled(broker, response=None, pieces=PIECES):
    """Return an answer that sends the first `pieces` of a response's PIECES, half a timeout apart."""

    @gen.coroutine
    def answer(call):
        (client,) = broker.clients
        data = frame_of(response or broker.usual(call), call)
        for number in range(pieces):
            yield gen.sleep(TIMEOUT / 2)
            yield client.stream.write(data[len(data) * number // PIECES : len(data) * (number + 1) // PIECES])
        raise gen.Return(Skip())

    return answer


@pytest.mark.parametrize("count", [1, 10, 200], ids=["small", "own buffer", "too large to preallocate"])
@on_loop()
def test_arriving_response_extends_its_timeout_and_those_behind_it(count):
    response = MetadataResponse(topics=[MetadataResponseTopic(name="t" * 30000)] * count)
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.on("metadata", [trickled(broker, response), Late(TIMEOUT / 2)])
        first, second = yield [opened.send(metadata_request()), opened.send(metadata_request())]
        assert (len(first.topics), second.topics) == (count, [])
        opened.close()


@on_loop()
def test_response_that_stops_arriving_times_out_after_its_last_bytes():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.on("metadata", [trickled(broker, pieces=4)])
        start = clock.now()
        assert isinstance((yield failure(opened.send(metadata_request()))), RequestTimeoutError)
        assert 3 * TIMEOUT <= clock.now() - start < 3.5 * TIMEOUT


@on_loop()
def test_further_requests_do_not_extend_a_timeout():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.on("metadata", Never())
        pending = []
        while opened.state == "ready" and len(pending) < 10:
            pending.append(failure(opened.send(metadata_request())))
            yield gen.sleep(0.4 * TIMEOUT)
        assert len((yield pending)) == 3


@on_loop()
def test_throttle_time_follows_a_slow_response():
    with ScriptedBroker() as broker:
        opened = yield connected(broker)
        broker.on("metadata", [trickled(broker, MetadataResponse(throttle_time_ms=1000)), Late(1 + TIMEOUT / 2)])
        yield [opened.send(metadata_request()), opened.send(metadata_request())]
        assert opened.state == "ready"
        opened.close()


@pytest.mark.parametrize("use_tls", [False, True], ids=["plaintext", "tls"])
@on_loop()
def test_request_that_is_still_being_written_extends_its_timeout(use_tls, tmpdir, logbook):
    broker = ScriptedBroker(host="localhost")
    settings = SETTINGS
    if use_tls:
        authority = Authority(str(tmpdir))
        broker.ssl_context = server_context(authority.issue("server"), None)
        settings = SETTINGS.replace(ssl=tls.context("ssl_options", {"ca_certs": authority.path}))
    with broker:
        opened = yield connected(broker, settings)
        opened.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
        (client,) = broker.clients
        client.stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        broker.on("metadata", MetadataResponse())
        start = clock.now()
        limit_read_rate(client.stream, 2e6)
        yield opened.send(MetadataRequest(topics=[MetadataRequestTopic(name="t" * 30000)] * 100))
        assert clock.now() - start > 2 * TIMEOUT
        opened.close()
    logbook.allow_tls_failures()


def limit_read_rate(stream, bytes_per_second):
    """Make the broker's IOStream pause after each read. The client writes in between."""
    read = stream.read_from_fd
    is_paused = [False]

    def read_slowly(buffer):
        is_paused[0] = not is_paused[0]
        if is_paused[0]:
            return None
        count = read(buffer)
        time.sleep((count or 0) / bytes_per_second)
        return count

    stream.read_from_fd = read_slowly


@pytest.mark.parametrize("timeouts, warnings", [(1, 0), (4, 2)])
@on_loop()
def test_repeated_fetch_timeouts_are_logged_once_per_stall(timeouts, warnings, logbook):
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.on("fetch", ([Never()] * timeouts + [None]) * 2)
        consumer = yield consumer_of(broker.cluster, request_timeout_ms=200)
        yield consumer.consume("t")
        yield until(lambda: not broker.scripted_left("fetch"))
        yield consumer.close()
        if warnings:
            assert len(logbook.expect("2 fetches in a row from broker 1 timed out")) == warnings
        assert logbook.lines() == []
