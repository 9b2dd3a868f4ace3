"""HealthHandler: liveness and readiness probes."""

import asyncio
import json

import pytest
from tornado import httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

import kiel
from kiel.clients.internal import broker_check
from kiel.web import HealthHandler, MetricsHandler, TopicStream, check_health, health
from tests.support import batches
from tests.support.clients import grouped_consumer_of
from tests.support.processing_helpers import member, produce_orders
from tests.support.scripted import Never, ScriptedCluster
from tests.support.waiting import until


class HealthProber:
    """Serves HealthHandler for the given clients, and probes it as Kubernetes does."""

    def __init__(self, *clients, **options):
        listener, self._port = bind_unused_port()
        routes = [(r"/health/(alive|ready)", HealthHandler, dict(options, clients=clients))]
        self._server = HTTPServer(web.Application(routes))
        self._server.add_socket(listener)

    async def probe(self, endpoint):
        """Request the "alive" or "ready" endpoint. Return (HTTP status, problems)."""
        url = "http://127.0.0.1:%d/health/%s" % (self._port, endpoint)
        response = await httpclient.AsyncHTTPClient().fetch(url, raise_error=False)
        report = json.loads(response.body)
        assert report["status"] == ("ok" if response.code == 200 else "unavailable")
        assert bool(report["problems"]) == (response.code == 503)
        return response.code, report["problems"]

    def close(self):
        self._server.stop()


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.create_topic("dlq.billing.orders")
    return kiel_cluster.brokers


@pytest.mark.usefixtures("both_group_protocols")
def test_readiness_requires_connection_and_membership(brokers, logbook):
    async def scenario():
        consumer = member(brokers)
        producer = kiel.Producer(brokers)
        prober = HealthProber(consumer, producer)
        assert await prober.probe("alive") == (200, [])
        assert await prober.probe("ready") == (
            503,
            ["ManagedConsumer: not connected yet", "Producer: not connected yet"],
        )
        await producer.connect()
        await consumer.connect()
        await consumer.wait_until_ready()
        assert await prober.probe("ready") == (200, [])
        await consumer.close()
        assert await prober.probe("ready") == (503, ["ManagedConsumer: closed"])
        assert await prober.probe("alive") == (200, [])
        await producer.close()
        prober.close()

    asyncio.run(scenario())
    logbook.allow("503 GET")


def test_details_name_each_consumers_group(brokers):
    async def scenario():
        async with kiel.ManagedConsumer(brokers, "billing", ["orders"]) as billing:
            async with kiel.ManagedConsumer(brokers, "audit", ["orders"]) as audit:
                details = check_health([billing, audit], details=True)["consumers"]
                assert [each["group"] for each in details] == ["billing", "audit"]
                assert details[0]["state"] == billing.health()["state"]

    asyncio.run(scenario())


def test_connecting_client_is_live_but_not_ready(on_scripted_cluster, logbook):
    async def scenario(cluster):
        brokers = cluster.addresses
        (broker,) = cluster.brokers
        responding = asyncio.Future()
        broker.on("metadata", responding)
        clients = member(brokers), kiel.Producer(brokers), TopicStream(brokers, "orders")
        prober = HealthProber(*clients, details=True)
        connecting = [asyncio.ensure_future(each.connect()) for each in clients]
        await until(lambda: len(broker.seen("metadata")) == 3)
        assert await prober.probe("alive") == (200, [])
        unconnected = ["%s: not connected yet" % type(each).__name__ for each in clients]
        assert await prober.probe("ready") == (503, unconnected)
        responding.set_result(None)
        await asyncio.gather(*connecting)
        await clients[0].wait_until_ready()
        assert await prober.probe("ready") == (200, [])
        for each in clients:
            await each.close()
        prober.close()

    on_scripted_cluster(scenario)
    logbook.allow("503 GET")


def test_idle_client_becomes_ready_after_outage(brokers, kiel_cluster, logbook):
    async def scenario():
        stream = TopicStream(brokers, "orders")
        producer = kiel.Producer(brokers, delivery_timeout_ms=300)
        prober = HealthProber(stream, producer)
        unconnected = ["TopicStream: not connected yet", "Producer: not connected yet"]
        assert await prober.probe("ready") == (503, unconnected)
        async with stream, producer:
            assert await prober.probe("ready") == (200, [])
            kiel_cluster.broker_down()
            with pytest.raises(kiel.ProduceError):
                await producer.produce("orders", 1)
            unreachable = ["TopicStream: no broker is reachable", "Producer: no broker is reachable"]
            await until(lambda: prober.probe("ready"), accept=lambda found: found == (503, unreachable), interval=0.05)
            assert await prober.probe("alive") == (200, [])
            kiel_cluster.broker_up()
            # The producer must recover without sending another record.
            await until(lambda: prober.probe("ready"), accept=lambda found: found == (200, []), interval=0.05)
        assert await prober.probe("ready") == (503, ["TopicStream: closed", "Producer: closed"])
        prober.close()

    asyncio.run(asyncio.wait_for(scenario(), 90))
    for text in "503 GET", "no broker could be reached", "not acknowledged", "unreachable":
        logbook.allow(text)


@pytest.mark.usefixtures("both_group_protocols")
def test_stalled_partition_fails_liveness(brokers, logbook):
    async def scenario():
        async with member(brokers) as consumer:
            prober = HealthProber(consumer, stuck_ms=200)
            await produce_orders(brokers, 3)
            while not await consumer.consume("orders", max_records=1):
                pass
            # Two records remain, and the application does not consume them.
            await until(lambda: consumer.lag("orders") == {0: 2})
            assert await prober.probe("alive") == (200, [])
            await asyncio.sleep(0.3)
            code, (problem,) = await prober.probe("alive")
            assert code == 503 and "orders[0] is stalled" in problem
            while not await consumer.consume("orders"):
                pass
            assert await prober.probe("alive") == (200, [])
            prober.close()

    asyncio.run(scenario())
    logbook.allow("503 GET")


@pytest.mark.usefixtures("both_group_protocols")
def test_paused_partition_is_not_a_stall(brokers):
    async def scenario():
        async with member(brokers) as consumer:
            prober = HealthProber(consumer, stuck_ms=-1)
            await produce_orders(brokers, 3)
            while not await consumer.consume("orders", max_records=1):
                pass
            consumer.pause("orders")
            await until(lambda: consumer.lag("orders") == {0: 2})
            assert await prober.probe("alive") == (200, [])
            prober.close()

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_slow_progress_is_not_a_stall(brokers):
    async def scenario():
        found = []

        async def handle(record):
            await asyncio.sleep(0.01)
            found.append([each for each in health.problems(consumer, stuck_ms=1) if each.is_fatal])

        async with member(brokers) as consumer:
            processing = consumer.process(handle, ordering="partition")
            await produce_orders(brokers, 20)
            await until(lambda: len(found) == 20)
            assert not any(found)
        await processing

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_open_circuit_breaker_is_not_a_stall(brokers, logbook):
    async def scenario():
        async def handle(record):
            raise OSError("the database is away")

        async with member(brokers) as consumer:
            prober = HealthProber(consumer, stuck_ms=-1)
            processing = consumer.process(handle, max_attempts=1000, backoff_ms=100)
            await produce_orders(brokers, 50, keys=None)
            await until(lambda: consumer.health()["processing"]["is_outage"])
            for _ in range(5):
                assert await prober.probe("alive") == (200, [])
                await asyncio.sleep(0.05)
            prober.close()
        await processing

    asyncio.run(scenario())
    for text in "retry", "circuit breaker":
        logbook.allow(text)


def test_record_that_fails_with_an_outage_error_passes_liveness(brokers, logbook):
    """Every probe finds the same record in its handler, with no attempts."""

    async def scenario():
        running = asyncio.Queue()

        async def handle(record):
            probed = asyncio.Event()
            running.put_nowait(probed)
            await probed.wait()
            raise ConnectionError("the database is down")

        async with member(brokers, rebalance_drain_ms=0) as consumer:
            prober = HealthProber(consumer, stuck_ms=50)
            processing = consumer.process(handle, backoff_ms=200, backoff_max_ms=200, outage_errors=ConnectionError)
            await produce_orders(brokers, 1)
            for _ in range(3):
                probed = await running.get()
                assert await prober.probe("alive") == (200, [])
                probed.set()
            prober.close()
        await processing

    asyncio.run(scenario())
    logbook.expect("outage_errors")
    logbook.allow("cancelling 1 running handlers")


@pytest.mark.usefixtures("both_group_protocols")
def test_failed_process_call_fails_readiness_then_liveness(brokers, logbook):
    async def scenario():
        async with member(brokers) as consumer:
            prober = HealthProber(consumer, stuck_ms=300)
            default_prober = HealthProber(consumer)
            await produce_orders(brokers, 1)
            with pytest.raises(ZeroDivisionError):
                await consumer.process(lambda record: 1 / 0, max_attempts=1, on_failure="raise")
            failed = 503, ["ManagedConsumer: process() failed with ZeroDivisionError; see the log"]
            assert await default_prober.probe("ready") == failed and await default_prober.probe("alive") == (200, [])
            await asyncio.sleep(0.4)
            assert await prober.probe("alive") == failed
            # Calling process() again clears the failure.
            processing = consumer.process(lambda record: None)
            assert await prober.probe("alive") == (200, [])
            prober.close()
            default_prober.close()
        await processing

    asyncio.run(scenario())
    for text in "503 GET", "process()":
        logbook.expect(text)


def test_uncancellable_handler_fails_liveness(brokers, logbook):
    async def scenario():
        async with member(brokers) as consumer:
            prober = HealthProber(consumer)
            may_finish = asyncio.Event()

            async def ignore_cancellation(record):
                while not may_finish.is_set():
                    try:
                        await may_finish.wait()
                    except asyncio.CancelledError:
                        continue

            processing = consumer.process(ignore_cancellation, handler_timeout_ms=100)
            await produce_orders(brokers, 1)
            await until(lambda: prober.probe("alive"), accept=lambda found: found[0] != 200, interval=0.05)
            assert await prober.probe("ready") == (
                503,
                ["ManagedConsumer: the handler for orders[0] at 0 is still running after cancellation"],
            )
            may_finish.set()
            await until(lambda: prober.probe("alive"), accept=lambda found: found[0] != 503, interval=0.05)
            prober.close()
        await processing

    asyncio.run(scenario())
    for text in "503 GET", "took longer", "retry":
        logbook.allow(text)


@pytest.fixture
def on_scripted_cluster():
    """Return a function that runs `scenario(cluster)`. The topic "orders" has three records."""

    async def run(scenario):
        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            cluster.append("orders", 0, batches.batch([b"1"] * 3))
            await scenario(cluster)

    return lambda scenario: asyncio.run(run(scenario))


@pytest.mark.usefixtures("both_group_protocols")
def test_hung_consumer_fails_liveness_after_leaving_group(on_scripted_cluster, logbook):
    async def scenario(cluster):
        async with member(cluster.addresses, max_poll_interval_ms=300) as consumer:
            while not await consumer.consume("orders", max_records=1):
                pass
            await until(lambda: consumer.health()["state"] in ("away", "stale"))
            await until(lambda: [each.is_fatal for each in health.problems(consumer, stuck_ms=300)] == [False, True])
            assert [each.is_fatal for each in health.problems(consumer)] == [False]
            while health.problems(consumer, stuck_ms=300):
                await consumer.consume("orders")

    on_scripted_cluster(scenario)
    logbook.expect("left the group")
    logbook.expect("with 1 unacknowledged records")


def test_hung_single_consumer_fails_liveness(on_scripted_cluster):
    async def scenario(cluster):
        async with kiel.SingleConsumer(cluster.addresses) as consumer:
            while not await consumer.consume("orders", start=consumer.BEGINNING, max_records=1):
                pass
            await until(lambda: any(each.is_fatal for each in health.problems(consumer, stuck_ms=100)))
            assert not health.problems(consumer)
            consumer.pause("orders")
            assert not health.problems(consumer, stuck_ms=-1)
            consumer.resume("orders")
            while consumer.offsets["orders"][0] < 3:
                await consumer.consume("orders")
            assert not health.problems(consumer, stuck_ms=-1)

    on_scripted_cluster(scenario)


@pytest.mark.parametrize("outage", ["refuses", "is silent"])
def test_idle_producer_reports_unreachable_broker_and_recovers(on_scripted_cluster, monkeypatch, logbook, outage):
    async def scenario(cluster):
        (broker,) = cluster.brokers
        async with kiel.Producer(cluster.addresses) as producer:
            await producer.produce("orders", 1)
            assert not health.problems(producer)
            if outage == "is silent":
                monkeypatch.setattr(broker_check, "BROKER_CHECK_SECONDS", 0.05)
                monkeypatch.setattr(broker_check, "BROKER_TIMEOUT_SECONDS", 0.05)
                broker.on("metadata", Never())
            else:
                broker.down()
            await until(lambda: health.problems(producer) == [health.Problem("no broker is reachable")])
            broker.down()
            broker.on("metadata", None)
            broker.up()
            await until(lambda: not health.problems(producer))

    on_scripted_cluster(scenario)
    logbook.allow("no broker could be reached")


@pytest.mark.parametrize("assignor", [kiel.RangeProtocol, kiel.CooperativeStickyProtocol])
def test_consumer_stays_ready_while_rebalance_waits_for_dead_member(on_scripted_cluster, assignor):
    async def scenario(cluster):
        async with member(cluster.addresses, membership_protocol=assignor, session_timeout_ms=9000) as consumer:
            processing = consumer.process(lambda record: None, on_failure="skip")
            await until(lambda: not health.problems(consumer))
            group = cluster.group("billing")
            group.add_dead_member("dead")
            group.rebalance()
            await until(lambda: consumer.health()["state"] == "joining")
            # The age must fall while the member waits, or a long rebalance would look like a dead coordinator.
            age = 0
            while consumer.health()["heartbeat_age_ms"] >= age:
                age = consumer.health()["heartbeat_age_ms"]
                assert health.problems(consumer) == []
                await asyncio.sleep(0.05)
            group.remove("dead")
            await consumer.wait_until_ready()
            assert health.problems(consumer) == []
        await processing

    on_scripted_cluster(scenario)


@pytest.mark.slow
def test_zookeeper_rebalance_keeps_readiness(on_scripted_cluster, zookeeper):
    async def scenario(cluster):
        cluster.topics["orders"][1] = 1
        cluster.append("orders", 1, batches.batch([b"1"] * 3))
        options = dict(topics=["orders"], rebalance_drain_ms=100000)
        busy, waiting = [grouped_consumer_of(cluster, zookeeper, "readiness", **options) for _ in range(2)]
        async with busy:
            await busy.wait_until_ready()
            # Either partition may move, and the rebalance waits only if the batch includes it.
            while len(await busy.consume("orders")) < 6:
                busy.give_back("orders")
            async with waiting:
                await until(lambda: not waiting.health()["is_member"])
                assert health.problems(busy) == []
                assert health.problems(waiting) == [
                    health.Problem("starting: waiting for its assignment in group readiness")
                ]
                busy.acknowledge()
                await waiting.wait_until_ready()
                assert health.problems(waiting) == health.problems(busy) == []

    on_scripted_cluster(scenario)


@pytest.mark.slow
@pytest.mark.real_time
def test_zookeeper_outage_fails_neither_probe(brokers, kiel_zookeeper, logbook):
    async def scenario():
        options = dict(topics=["orders"], zk_session_timeout_ms=4000)
        consumer = kiel.GroupedConsumer(brokers, "billing", kiel_zookeeper.hosts, **options)
        try:
            await consumer.connect()
            await consumer.wait_until_ready()
            assert health.problems(consumer) == []
            kiel_zookeeper.close()
            await until(lambda: consumer.health()["state"] == "silent")
            await until(lambda: any("has not responded" in line for line in logbook.lines()))
            assert health.problems(consumer) == []
        finally:
            await consumer.close(timeout_ms=100)

    asyncio.run(scenario())
    logbook.expect("ZooKeeper")


@pytest.mark.parametrize("kind", [HealthHandler, MetricsHandler])
@pytest.mark.parametrize("wrap", [lambda client: client, lambda client: filter(None, [client]), lambda _: [None]])
def test_invalid_clients_argument_is_rejected(kind, wrap):
    async def scenario():
        with pytest.raises(kiel.ConfigurationError, match="clients must be a list"):
            kind.initialize(object.__new__(kind), wrap(kiel.Producer(["127.0.0.1:1"])))

    asyncio.run(scenario())


def test_invalid_stuck_ms_is_rejected_at_initialization():
    with pytest.raises(kiel.ConfigurationError, match="stuck_ms must be a number"):
        HealthHandler.initialize(object.__new__(HealthHandler), [], stuck_ms="5 minutes")


@pytest.mark.parametrize("stuck_ms, limit", [(None, float("inf")), ("60000", 60000), (float("inf"), float("inf"))])
def test_stuck_ms_may_be_none_or_a_numeric_string(stuck_ms, limit):
    handler = object.__new__(HealthHandler)
    handler.initialize([], stuck_ms=stuck_ms)
    assert handler._stuck_ms == limit


@pytest.mark.real_time
def test_check_health_returns_the_handlers_verdicts(brokers, logbook):
    async def scenario():
        producer = kiel.Producer(brokers)
        with kiel.BlockingProducer(brokers) as blocking:
            prober = HealthProber(producer, blocking)
            assert await prober.probe("ready") == (503, ["Producer: not connected yet"])
            assert check_health([producer]) == {"status": "unavailable", "problems": ["Producer: not connected yet"]}
            assert check_health([producer], "alive") == {"status": "ok", "problems": []}
            async with producer:
                assert check_health([producer, blocking], details=True)["status"] == "ok"
                with pytest.raises(kiel.UsageError, match="async def"):
                    await asyncio.get_running_loop().run_in_executor(None, check_health, [producer])
        prober.close()
        with pytest.raises(kiel.ConfigurationError, match="probe"):
            check_health([producer], "liveness")
        with pytest.raises(kiel.ConfigurationError, match="list"):
            check_health(producer)

    asyncio.run(scenario())
    logbook.expect("503 GET /health/ready")
