"""Lookups do not accumulate during a DNS outage."""

import gc
import socket
import threading
import weakref

import pytest
import six
import tornado
from tornado import gen, ioloop, netutil
from tornado.concurrent import Future

from kiel import NoBrokersError, Producer, dns_lookups, futures
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

FOUND = [(socket.AF_INET, ("127.0.0.1", 9092))]
needs_cancellation = pytest.mark.skipif(six.PY2, reason="Futures cannot be cancelled")


@pytest.fixture
def started(monkeypatch):
    """The Futures of the resolver's lookups, which only the test resolves."""
    lookups = []

    class Resolver(object):
        def resolve(self, host, port, family):
            if host == "invalid":
                raise UnicodeError(host)
            lookups.append(Future())
            return lookups[-1]

    monkeypatch.setattr(netutil, "Resolver", Resolver)
    return lookups


def resolve_names(count):
    return [dns_lookups.resolve("kafka-%d.test" % number, 9092) for number in range(count)]


@on_loop()
def test_clients_share_an_abandoned_lookup(started, logbook):
    for _ in range(3):
        producer = Producer("kafka.test", connect_timeout_ms=100)
        error = yield failure(producer.connect())
        assert isinstance(error, NoBrokersError) and "the DNS lookup timed out" in str(error)
        yield producer.close()
    assert len(started) == 1
    logbook.expect("the DNS lookup timed out")


@on_loop()
def test_error_reaches_every_caller_and_is_not_cached(started):
    calls = resolve_names(1) + resolve_names(1)
    started[0].set_exception(socket.gaierror("no answer"))
    for call in calls:
        assert isinstance((yield failure(call)), socket.gaierror)
    retries = resolve_names(1)
    started[1].set_result(FOUND)
    assert (yield retries) == [FOUND]


@on_loop()
def test_hung_lookup_is_repeated_up_to_a_limit(started, monkeypatch):
    monkeypatch.setattr(dns_lookups, "REPEAT_SECONDS", -1)
    calls = [dns_lookups.resolve("kafka.test", 9092) for _ in range(40)]
    assert len(started) == 32
    started[-1].set_result(FOUND)
    assert (yield calls[-1]) == FOUND


@on_loop()
def test_hung_name_does_not_prevent_the_repeat_of_another(started, monkeypatch):
    monkeypatch.setattr(dns_lookups, "REPEAT_SECONDS", -1)
    for _ in range(40):
        dns_lookups.resolve("hung.test", 9092)
    first, repeat = resolve_names(1) + resolve_names(1)
    started[-1].set_result(FOUND)
    assert (yield repeat) == FOUND
    assert not first.done()


@pytest.mark.real_time
@on_loop()
def test_hung_names_block_neither_the_executor_nor_another_name(monkeypatch):
    def getaddrinfo(host, *arguments):
        if host != "healthy.test":
            recovered.wait()
        return [(socket.AF_INET, 0, 0, "", FOUND[0][1])]

    recovered = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    try:
        calls = resolve_names(40)
        assert (yield dns_lookups.resolve("healthy.test", 9092)) == FOUND
        assert (yield ioloop.IOLoop.current().run_in_executor(None, int, "1")) == 1
    finally:
        recovered.set()
    assert (yield calls) == [FOUND] * 40


@on_loop()
def test_configured_resolver_gets_every_name(started):
    resolve_names(10)
    assert len(started) == 10
    assert isinstance((yield failure(dns_lookups.resolve("invalid", 9092))), UnicodeError)


@pytest.mark.skipif(tornado.version_info < (6, 2), reason="Tornado does not use the event loop's getaddrinfo")
@on_loop()
def test_replaced_getaddrinfo_of_the_event_loop_gets_every_name(monkeypatch):
    def getaddrinfo(host, port, **options):
        return futures.resolved([(socket.AF_INET, 0, 0, "", FOUND[0][1])])

    monkeypatch.setattr(socket, "getaddrinfo", lambda *arguments: [])
    monkeypatch.setattr(ioloop.IOLoop.current().asyncio_loop, "getaddrinfo", getaddrinfo)
    assert (yield resolve_names(10)) == [FOUND] * 10


@needs_cancellation
@on_loop()
def test_cancelled_caller_does_not_affect_another(started):
    cancelled, waiting = resolve_names(1) + resolve_names(1)
    cancelled.cancel()
    yield gen.moment
    started[0].set_result(FOUND)
    assert (yield waiting) == FOUND


@needs_cancellation
@on_loop()
def test_cancelled_lookup_cancels_its_callers(started):
    (call,) = resolve_names(1)
    started[0].cancel()
    yield until(call.cancelled)


def test_closed_event_loop_with_a_pending_lookup_is_freed(started):
    def abandon_lookup():
        resolve_names(1)

    loop = ioloop.IOLoop(make_current=False)
    loop.run_sync(abandon_lookup)
    loop.close()
    reference = weakref.ref(loop)
    del loop, started[:]
    # The first collection frees the lookups, which releases the loop.
    gc.collect()
    gc.collect()
    assert reference() is None
