"""Closing a client cancels the registry requests that it started."""

import asyncio
import contextlib
import ssl

import pytest

import kiel
from kiel.schemas import Avro, Registry, registry_transport
from kiel.web import TopicStream
from tests.support.asyncio_loop import async_test
from tests.support.schemas import framed, share_member
from tests.support.waiting import until

EARLIEST = {"auto_offset_reset": "earliest", "max_wait_time": 50}


@pytest.fixture(autouse=True)
def no_timeout(monkeypatch):
    monkeypatch.setattr(registry_transport, "TIMEOUT_SECONDS", 600)


@contextlib.asynccontextmanager
async def silent_server():
    """Run a server that never responds. Yield its address and the set of open connections."""
    connections = set()

    class SilentProtocol(asyncio.Protocol):
        def data_received(self, data):
            connections.add(self)

        def connection_lost(self, error):
            connections.discard(self)

    with contextlib.closing(await asyncio.get_running_loop().create_server(SilentProtocol, "127.0.0.1", 0)) as server:
        yield "%s:%d" % server.sockets[0].getsockname(), connections


async def poll(consumer):
    await consumer.connect()
    while True:
        await (consumer.consume() if isinstance(consumer, kiel.ShareConsumer) else consumer.consume("orders"))


async def start(kind, cluster, serde):
    """Return a client of the given kind, and a pending call that needs the registry."""
    if kind == "produce":
        client = kiel.Producer(cluster.brokers, serde)
        await client.connect()
        return client, client.produce("orders", 1)
    if kind == "stream":
        client = TopicStream(cluster.brokers, "orders", deserializer=serde)
        return client, client.connect()
    if kind == "output":
        client = kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], bytes, **EARLIEST)
        return client, client.process(lambda _: kiel.Message("invoices", 1), transactional_id="t", serializer=serde)
    if kind.startswith("share"):
        client = await share_member(cluster, serde)
    else:
        client = kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], serde, **EARLIEST)
    return client, client.process(print) if kind.endswith("process") else poll(client)


@pytest.mark.parametrize(
    "kind, scheme",
    [
        ("produce", "http"),
        ("produce", "https"),
        ("output", "http"),
        ("consume", "http"),
        ("process", "http"),
        ("stream", "http"),
        ("share consume", "http"),
        ("share process", "http"),
    ],
)
@async_test
async def test_close_cancels_pending_registry_requests(kiel_cluster, kind, scheme, logbook, monkeypatch):
    monkeypatch.setattr("kiel.handlers.process.rebalance_listener.LAST_SECONDS", 0.05)
    kiel_cluster.produce_many("orders", [framed(each, b"\0") for each in range(8)], serializer=bytes)
    async with silent_server() as (address, connections):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if scheme == "https" else None
        client, call = await start(kind, kiel_cluster, Avro(Registry(f"{scheme}://{address}", None, context), "int"))
        call = asyncio.gather(call, return_exceptions=True)
        await until(lambda: len(connections) == (1 if kind in ("produce", "output") else 4))
        with contextlib.suppress(kiel.DeadlineError):
            await (client.close(10) if kind == "produce" else client.close())
        await call
        assert not [each for each in map(repr, asyncio.all_tasks()) if "SchemaLookup" in each]
        await until(lambda: not connections, 15)
    logbook.allow("not acknowledged")


@async_test
async def test_second_producer_retries_registry_request_cancelled_by_close(kiel_cluster, kiel_registry, logbook):
    events = []

    async def token():
        events.append("called")
        try:
            return "token" if len(events) > 1 else await asyncio.Event().wait()
        finally:
            events.append("ended")

    serde = Avro(Registry(kiel_registry.url, token), "int")
    first, abandoned = await start("produce", kiel_cluster, serde)
    await until(lambda: events)
    async with kiel.Producer(kiel_cluster.brokers, serde) as second:
        await second.produce("orders", None)
        waiting = second.produce("orders", 2)
        with pytest.raises(kiel.DeadlineError):
            await first.close(10)
        await waiting
    assert events == ["called", "ended"] * 2 and isinstance(abandoned.exception(), kiel.ProduceError)
    logbook.allow("not acknowledged")
