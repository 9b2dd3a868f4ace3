"""Export of client metrics to Prometheus and OpenTelemetry."""

import asyncio
import gc
import weakref

import prometheus_client
import pytest
from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider, ObservableCounter
from opentelemetry.sdk.metrics.export import (
    AggregationTemporality,
    InMemoryMetricReader,
    MetricExporter,
    MetricExportResult,
    PeriodicExportingMetricReader,
)
from tornado import web

import kiel
from kiel.consuming.fetching import end_offsets
from kiel.exc import ConfigurationError
from kiel.web import MetricsHandler, TopicStream, instrument, metric_collector, otel_metrics, prometheus
from tests.support import batches
from tests.support.metric_scrapes import scrape, value
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until


def test_prometheus_exports_all_clients(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    brokers = kiel_cluster.brokers

    async def scenario():
        registry = prometheus_client.CollectorRegistry()
        prometheus_client.Counter("votes", "The application's own", registry=registry).inc(3)
        stream = TopicStream(brokers, "orders", max_wait_time=200)
        async with kiel.Producer(brokers, client_id="web") as producer, stream:
            async with kiel.Producer(brokers, client_id="web") as other:
                await producer.produce_many("orders", range(10))
                await other.produce("orders", 1)
                await until(lambda: stream.metrics()["consumed"]["orders"][0]["records"] >= 11)
                found = await scrape(clients=[producer, other, stream], registry=registry)
        assert value(found["votes_total"]) == 3
        sent = found["messaging_client_sent_messages_total"]
        partition_labels = dict(messaging_destination_name="orders", messaging_destination_partition_id="0")
        assert value(sent, messaging_client_id="web", **partition_labels) == 10
        assert value(sent, messaging_client_id="web-2", **partition_labels) == 1
        assert (
            value(found["messaging_client_consumed_messages_total"], messaging_client_id="kiel", **partition_labels)
            == 11
        )
        durations = found["messaging_client_operation_duration_seconds_bucket"]
        produce_labels = dict(
            messaging_client_id="web-2", messaging_operation_name="produce", server_address="127.0.0.1"
        )
        assert value(durations, le="+Inf", **produce_labels) == 1
        assert value(found["kiel_stream_browsers"], messaging_destination_name="orders") == 0
        assert "kiel_loop_delay_seconds_count" in found

    asyncio.run(scenario())


def test_chunked_scrape_exports_all_partitions_or_their_sum():
    count = 2 * prometheus.SAMPLES_PER_STEP + 1

    class ManyPartitionsClient:
        """A fake client with more partitions than fit in one chunk of the response."""

        client_id = 'a "name"\nof two lines'

        def metrics(self):
            counts = {number: {"records": number, "bytes": 1, "batches": 1, "lag": None} for number in range(count)}
            return {"client_id": self.client_id, "brokers": {}, "requests": {}, "consumed": {"orders": counts}}

    async def scenario():
        found = await scrape(clients=[ManyPartitionsClient()], registry=prometheus_client.CollectorRegistry())
        records = found["messaging_client_consumed_messages_total"]
        assert sorted(records.values()) == list(range(count))
        assert (
            value(records, messaging_client_id=ManyPartitionsClient.client_id, messaging_destination_partition_id="7")
            == 7
        )
        assert "kiel_consumer_lag" not in found
        found = await scrape(
            clients=[ManyPartitionsClient()], registry=prometheus_client.CollectorRegistry(), by_partition=False
        )
        assert list(found["messaging_client_consumed_messages_total"].values()) == [sum(range(count))]

    asyncio.run(scenario())


def test_broker_with_new_id_keeps_its_series():
    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            async with kiel.Producer(cluster.addresses, retry_backoff_ms=20) as producer:
                await producer.produce("orders", 1)
                (broker,) = cluster.brokers
                broker.down()
                broker.node_id = 7
                cluster.coordinator = 7
                cluster.move("orders", 0, 7)
                broker.up()
                await producer.produce("orders", 2)
                found = await scrape(clients=[producer], registry=prometheus_client.CollectorRegistry())
        durations = found["messaging_client_operation_duration_seconds_count"]
        successful = {key: count for key, count in durations.items() if "error_type" not in dict(key)}
        assert value(successful, messaging_operation_name="produce", server_port=str(broker.port)) == 2

    asyncio.run(scenario())


def test_metrics_handler_rejects_non_client_argument():
    handler = web.Application([("/metrics", MetricsHandler, {"clients": ["localhost:9092"]})])
    assert handler is not None
    with pytest.raises(ConfigurationError, match="clients must be a list"):
        MetricsHandler.initialize(object.__new__(MetricsHandler), clients=["localhost:9092"])


def read_metrics(data):
    """Return {name: {frozenset of attributes: value}}. The value of a histogram is its count."""
    found = {}
    for resource in data.resource_metrics if data is not None else ():
        for metric in resource.scope_metrics[0].metrics:
            for point in metric.data.data_points:
                number = point.value if hasattr(point, "value") else point.count
                found.setdefault(metric.name, {})[frozenset(point.attributes.items())] = number
    return found


class Exporter(MetricExporter):
    """Keeps the most recent export."""

    def __init__(self):
        super().__init__()
        self.found = {}
        self.is_shut_down = False

    def export(self, metrics_data, timeout_millis=10000, **options):
        self.found = read_metrics(metrics_data)
        return MetricExportResult.SUCCESS

    def shutdown(self, timeout_millis=30000, **options):
        self.is_shut_down = True

    def force_flush(self, timeout_millis=10000):
        return True


@pytest.fixture
def exporter():
    return Exporter()


@pytest.fixture
def provider(exporter, virtual_clock, monkeypatch):
    """A MeterProvider that exports only on force_flush() and, from its own thread, on shutdown."""
    virtual_clock.allow_threads_and_processes()
    # An exporting thread waits for the event loop in real time.
    monkeypatch.setattr(otel_metrics, "COLLECT_SECONDS", 30)
    reader = PeriodicExportingMetricReader(exporter, export_interval_millis=3600000)
    meter_provider = MeterProvider([reader], shutdown_on_exit=False)
    yield meter_provider
    if not exporter.is_shut_down:
        meter_provider.shutdown()


def test_opentelemetry_exports_same_values_from_any_thread(kiel_cluster, exporter, provider):
    kiel_cluster.create_topic("orders", 1)

    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            instrument(producer, meter_provider=provider)
            # Instrumenting a client twice must not count its records twice.
            instrument(producer, meter_provider=provider)
            for number in range(10):
                await producer.produce("orders", number)
            for flush in provider.force_flush, lambda: in_thread(provider.force_flush):
                result = flush()
                if asyncio.isfuture(result):
                    await result
                assert value(exporter.found["messaging.client.sent.messages"]) == 10
                produced = {"messaging.operation.name": "produce", "messaging.client.id": "kiel"}
                assert value(exporter.found["messaging.client.operation.duration"], **produced) == 10
            # A later client with the same client id gets its own series.
            async with kiel.Producer(kiel_cluster.brokers) as other:
                instrument(other, meter_provider=provider)
                await other.produce("orders", 1)
                await in_thread(provider.force_flush)
            sent = exporter.found["messaging.client.sent.messages"]
            assert [value(sent, **{"messaging.client.id": name}) for name in ("kiel", "kiel-2")] == [10, 1]

    asyncio.run(scenario())


def test_new_client_with_same_id_continues_counter(kiel_cluster):
    """Each reader counts each record once, with either cumulative or delta temporality."""
    kiel_cluster.create_topic("orders", 1)
    delta_reader = InMemoryMetricReader(preferred_temporality={ObservableCounter: AggregationTemporality.DELTA})
    readers = delta_reader, InMemoryMetricReader()
    provider = MeterProvider(readers, shutdown_on_exit=False)

    def sent():
        found = [read_metrics(reader.get_metrics_data())["messaging.client.sent.messages"] for reader in readers]
        return [value(each) for each in found]

    async def export_after_each_client():
        for count, expected in (10, [10, 10]), (3, [3, 13]), (20, [20, 33]):
            async with kiel.Producer(kiel_cluster.brokers) as producer:
                instrument(producer, meter_provider=provider)
                await producer.produce_many("orders", range(count))
            assert sent() == expected

    asyncio.run(export_after_each_client())

    async def on_another_loop():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            instrument(producer, meter_provider=provider)
            await producer.produce("orders", 1)
            assert sent() == [1, 34]

    asyncio.run(on_another_loop())
    assert sent() == [0, 34]

    async def close_before_export():
        for count in 2, 3, 4:
            async with kiel.Producer(kiel_cluster.brokers) as producer:
                instrument(producer, meter_provider=provider)
                await producer.produce_many("orders", range(count))

    asyncio.run(close_before_export())
    assert sent() == [9, 43]


def test_counter_totals_are_monotonic_and_old_series_are_evicted(monkeypatch):
    monkeypatch.setattr(otel_metrics, "MAX_INACTIVE_SERIES", 2)
    total = otel_metrics.Total()
    loop_clients = object()

    def samples(counts):
        return [({"messaging.client.id": name}, count) for name, count in counts.items()]

    def totals(counts, **last):
        total.take(loop_clients, samples(counts), samples(last))
        return {attributes["messaging.client.id"]: count for attributes, count in total.samples()}

    assert totals({"a": 5, "b": 1}) == {"a": 5, "b": 1}
    # The counter of "a" restarts, as it does after a topic's counters are evicted.
    assert totals({"a": 2, "b": 1}) == {"a": 7, "b": 1}
    # Client "b" has closed, and a new client already uses its name.
    assert totals({"a": 3, "b": 9}, b=2) == {"a": 8, "b": 11}
    assert totals({"a": 3}, b=9, c=1, d=1) == {"a": 8, "c": 1, "d": 1}
    assert totals({}) == {"d": 1, "a": 8}


def test_opentelemetry_error_is_logged_once_and_does_not_break_client(kiel_cluster, logbook):
    class Meter(metrics.NoOpMeter):
        def create_histogram(self, name, *arguments, **options):
            return Broken(name)

    class Broken(metrics.NoOpHistogram):
        def record(self, *arguments, **options):
            raise RuntimeError("no metrics today")

    class Provider(metrics.NoOpMeterProvider):
        def get_meter(self, name, *arguments, **options):
            return Meter(name)

    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            instrument(producer, meter_provider=Provider())
            delays = producer.metrics()["loop_delay"]["count"]
            await producer.produce("orders", 1)
            await until(lambda: producer.metrics()["loop_delay"]["count"] > delays + 1)

    kiel_cluster.create_topic("orders", 1)
    asyncio.run(scenario())
    assert len(logbook.expect("no metrics today")) == 1


def test_stream_is_instrumented_after_failed_connect(kiel_cluster, exporter, provider):
    async def scenario():
        stream = TopicStream(kiel_cluster.brokers, "orders", max_wait_time=200)
        instrument(stream, meter_provider=provider)
        with pytest.raises(kiel.UnknownTopicError):
            await stream.connect()
        kiel_cluster.create_topic("orders", 1)
        async with stream:
            provider.force_flush()
        return exporter.found["messaging.client.operation.duration"]

    operations = {dict(each)["messaging.operation.name"] for each in asyncio.run(scenario())}
    assert "offset" in operations


def test_attributes_follow_opentelemetry_semantic_conventions(kiel_cluster, exporter, provider):
    """Every messaging metric must name its operation, and the port must be an integer."""
    kiel_cluster.create_topic("orders", 1)

    async def scenario():
        producer = kiel.Producer(kiel_cluster.brokers)
        consumer = kiel.SingleConsumer(kiel_cluster.brokers)
        async with producer, consumer:
            instrument(producer, consumer, meter_provider=provider)
            await producer.produce("orders", 1)
            while not await consumer.consume("orders", start=consumer.BEGINNING):
                pass
            provider.force_flush()
        return producer.metrics()["brokers"][1][1]

    port = asyncio.run(scenario())
    for name, operation in ("client.sent.messages", "send"), ("client.consumed.messages", "poll"):
        assert value(exporter.found["messaging." + name], **{"messaging.operation.name": operation}) == 1
    (attributes,) = [
        dict(each)
        for each in exporter.found["messaging.client.operation.duration"]
        if ("messaging.operation.name", "produce") in each
    ]
    assert attributes["server.port"] == port and attributes["messaging.operation.type"] == "send"


def test_error_series_start_at_zero_and_count_full_buffer():
    async def errors(producer):
        found = await scrape(clients=[producer], registry=prometheus_client.CollectorRegistry())
        assert value(found["messaging_client_sent_messages_total"], error_type="DeadlineError") == 0
        return [
            value(found["kiel_producer_refused_total"], error_type="BufferFullError"),
            *[value(found["kiel_client_errors_total"], operation=each) for each in ("send", "request")],
        ]

    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            async with kiel.Producer(cluster.addresses, buffer_bytes=2000) as producer:
                await producer.produce("orders", 1)
                assert await errors(producer) == [0, 0, 0]
                cluster.brokers[0].on("produce", lambda call: cluster.brokers[0].disconnect(), times=1)
                with pytest.raises(kiel.BufferFullError):
                    for _ in range(10):
                        producer.try_produce("orders", "x" * 500)
                await producer.flush()
                assert await errors(producer) == [1, 1, 1]

    asyncio.run(scenario())


@pytest.mark.parametrize("library", ["prometheus", "opentelemetry"])
def test_every_export_has_lag_of_paused_partition(monkeypatch, exporter, provider, library):
    # Disable periodic lookups, as on the first scrape or after a long interval.
    monkeypatch.setattr(end_offsets, "KEEP_SECONDS", -1)
    monkeypatch.setattr(end_offsets, "FRESH_SECONDS", 30)
    monkeypatch.setattr(metric_collector, "LAG_SECONDS", 30)

    async def lag(consumer):
        if library == "prometheus":
            return value((await scrape(clients=[consumer]))["kiel_consumer_lag"])
        instrument(consumer, meter_provider=provider)
        await in_thread(provider.force_flush)
        return value(exporter.found["kiel.consumer.lag"])

    async def scenario():
        with ScriptedCluster() as cluster:
            cluster.topics = {"orders": {0: 1}}
            async with kiel.SingleConsumer(cluster.addresses, max_wait_time=20) as consumer:
                await consumer.determine_offsets("orders")
                consumer.pause("orders")
                for expected in 3, 6:
                    cluster.append("orders", 0, batches.batch([b"1"] * 3))
                    assert await lag(consumer) == expected

    asyncio.run(scenario())


def in_thread(function):
    return asyncio.get_running_loop().run_in_executor(None, function)


@pytest.mark.parametrize("when", ["on the loop", "after it"])
def test_opentelemetry_shutdown_exports_final_counts(kiel_cluster, exporter, provider, monkeypatch, when):
    monkeypatch.setattr(otel_metrics, "COLLECT_SECONDS", 0.05)
    kiel_cluster.create_topic("orders", 1)

    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            instrument(producer, meter_provider=provider)
            await producer.produce_many("orders", range(10))
        if when == "on the loop":
            # shutdown() blocks the event loop on the export thread, which in turn waits for the event loop.
            provider.shutdown()

    asyncio.run(scenario())
    if when == "after it":
        provider.shutdown()
    assert value(exporter.found["messaging.client.sent.messages"]) == 10


def is_collected(reference):
    gc.collect()
    return reference() is None


def test_closed_client_is_exported_once_and_released(kiel_cluster, exporter, provider):
    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            instrument(producer, meter_provider=provider)
        provider.force_flush()
        assert value(exporter.found["kiel.producer.unsent"]) == 0
        exporter.found = {}
        provider.force_flush()
        assert "kiel.producer.unsent" not in exporter.found
        reference = weakref.ref(producer)
        del producer
        await until(lambda: is_collected(reference))

    asyncio.run(scenario())
