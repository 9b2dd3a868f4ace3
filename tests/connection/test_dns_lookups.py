"""A failing DNS lookup affects only the client that started it."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tornado import ioloop, netutil

from kiel import NoBrokersError, Producer
from kiel.runtime import private_loop
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import failure, until

pytestmark = pytest.mark.real_time


class FirstLookupHangs:
    """A getaddrinfo whose first lookup of "kafka.test" fails once ``released`` is set."""

    def __init__(self):
        self.started = threading.Event()
        self.released = threading.Event()

    def __call__(self, host, port, *arguments, **options):
        if host == "kafka.test" and not self.started.is_set():
            self.started.set()
            self.released.wait(60)
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]


@pytest.fixture
def lookup(monkeypatch):
    lookup = FirstLookupHangs()
    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    yield lookup
    lookup.released.set()


@pytest.fixture
def threaded_resolver(monkeypatch):
    monkeypatch.setattr(netutil.ThreadedResolver, "_threadpool", None)
    saved = netutil.Resolver._save_configuration()
    netutil.Resolver.configure("tornado.netutil.ThreadedResolver")
    yield
    netutil.Resolver._restore_configuration(saved)
    netutil.ThreadedResolver._threadpool.shutdown()


@on_loop(30)
def test_client_connects_while_the_lookup_of_another_hangs(lookup, logbook):
    with ScriptedCluster(1) as kafka:
        address = kafka.brokers[0].address.replace("127.0.0.1", "kafka.test")
        first = Producer(address)
        second = Producer(address)
        failing = failure(first.connect())
        yield until(lookup.started.is_set)
        yield second.connect()
        lookup.released.set()
        assert isinstance((yield failing), NoBrokersError)
        yield [first.close(), second.close()]
    logbook.expect("no answer")


@on_loop(30)
def test_threaded_resolver_keeps_the_default_executor_free(threaded_resolver, lookup, logbook):
    loop = ioloop.IOLoop.current()
    with ThreadPoolExecutor(1) as executor:
        loop.asyncio_loop.set_default_executor(executor)
        loop.set_default_executor(executor)
        producer = Producer("kafka.test")
        failing = failure(producer.connect())
        yield until(lookup.started.is_set)
        assert (yield loop.run_in_executor(None, int, "1")) == 1
        lookup.released.set()
        assert isinstance((yield failing), NoBrokersError)
        yield producer.close()
    logbook.expect("no answer")


def test_exit_flush_does_not_need_the_deprecated_threaded_resolver(monkeypatch):
    configured = netutil.Resolver.configured_class()
    monkeypatch.delattr(netutil, "ThreadedResolver")
    private_loop.restore_dns()
    assert netutil.Resolver.configured_class() is configured
