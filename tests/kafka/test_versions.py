"""What kiel does on each Kafka from 0.8.2 on, as far as that one can do it.

The tests note what worked: docs/compatibility.rst has that as a table, and the last test holds it to that.
"""
import collections
import datetime
import io
import os
import re
import time
from contextlib import closing

import pytest
from kazoo.client import KazooClient
from tornado import gen

from kiel import CooperativeStickyProtocol, GroupedConsumer, ManagedConsumer, Producer, SingleConsumer
from kiel.exc import UnsupportedVersionError
from tests.kafka.test_foreign_tools import check_console_consumers
from tests.support import delayed_requests, maven, needs
from tests.support.clients import REAL_SESSION_MS
from tests.support.consoles import kafka_with_consoles, number_of
from tests.support.consulting import doctor
from tests.support.consuming import Noting, gathered
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.old_kafka import PARTITIONS
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import failure, until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = pytest.mark.slow

VERSIONS = ("0.8.2.2", "0.9.0.1", "0.10.2.2", "1.1.1", "2.8.2", "3.9.2", "4.4.0")
# The last Kafka that can have a ZooKeeper; here it has none, but where a test is about that.
LAST_WITH_ZOOKEEPER = "3.9.2"
QUICK = dict(max_wait_time=100, retry_backoff_ms=50)

PAGE = os.path.join(os.path.dirname(__file__), "..", "..", "docs", "compatibility.rst")
FEATURES = (
    "Producer",
    "gzip",
    "snappy",
    "lz4",
    "zstd",
    "timestamps",
    "headers",
    "idempotence",
    "transactions",
    "SingleConsumer, from either end",
    "SingleConsumer, from a time",
    "ManagedConsumer",
    "GroupedConsumer",
    "offsets in ZooKeeper",
    "process()",
    "retry topics, dead letters",
)


@pytest.fixture(scope="module", params=VERSIONS)
def kafka(request, running_zookeeper):
    needs.kafka(request.param)
    with kafka_with_consoles(request.param, running_zookeeper.address, PARTITIONS) as server:
        yield server


@pytest.fixture(scope="module")
def cells():
    """{(feature, version): what the table says of it}"""
    return {}


@pytest.fixture
def note(kafka, cells):
    """A function (feature, cell="yes") that notes what this Kafka's cell says of it."""

    def take_down(feature, cell="yes"):
        cells[feature, kafka.version] = cell

    return take_down


@gen.coroutine
def needed(future):
    """The Kafka that is needed, by the UnsupportedVersionError that `future` ends with; "no" if it is an older one."""
    error = yield failure(future)
    cause = getattr(error, "cause", error)
    assert isinstance(cause, UnsupportedVersionError), repr(error)
    named = re.search(r"Kafka (\d+\.[\d.]*\d)", str(cause))
    assert named or "Kafka 3 or earlier" in str(cause), str(cause)
    return named.group(1) if named else "no"


@gen.coroutine
def producer_of(kafka, **options):
    producer = Producer(kafka.bootstrap, **options)
    yield producer.connect()
    return producer


def grouped_consumer(kafka, group, zookeeper, **options):
    return GroupedConsumer(kafka.bootstrap, group, zookeeper.address, zk_session_timeout_ms=LONG_SESSION_MS, **options)


@gen.coroutine
def everything(kafka, topic, count, **options):
    """[(partition, key, value)] of all that is in a topic."""
    consumer = SingleConsumer(kafka.bootstrap, deserializer=bytes, **dict(QUICK, **options))
    yield consumer.connect()
    found, end = [], time.time() + 50
    while len(found) < count:
        assert time.time() < end, found
        found += yield consumer.consume_records(topic, start=consumer.BEGINNING)
    yield consumer.close()
    return found


@on_loop(timeout=60)
def test_the_doctor_knows_it(kafka):
    document, text = yield doctor(kafka.bootstrap)
    assert document["ok"], text
    assert [kafka.version.startswith(finding["kafka"]) for finding in document["brokers"]] == [True]


@on_loop(timeout=60)
def test_what_is_produced_is_consumed(kafka, note, logbook):
    contents = [(key, value) for key in (None, b"", b"k") for value in (None, b"", b"v" * 2000)]
    for codec in (None, "gzip", "snappy", "lz4", "zstd"):
        topic = "codec-%s" % codec
        producer = yield producer_of(kafka, compression=codec, serializer=lambda value: value)
        if codec == "zstd" and kafka.number < (2, 1):
            note(codec, (yield needed(producer.produce(topic, b"v"))))
            logbook.expect("Kafka 2.1")
            yield producer.close()
            continue
        yield [producer.produce(topic, value, key=key, partition=0) for key, value in contents]
        yield producer.close()
        found = yield everything(kafka, topic, len(contents))
        assert [(record.key, record.value) for record in found] == contents
        assert [record.offset for record in found] == list(range(len(contents)))
        note(codec or "Producer")


@pytest.mark.release
@on_loop(timeout=110)
def test_console_consumers_read_what_kiel_writes(kafka):
    yield check_console_consumers(kafka)


@on_loop(timeout=60)
def test_large_records_in_each_partition(kafka):
    """More than half of what a fetch brings of a partition, and a small one behind it."""
    producer = yield producer_of(kafka, serializer=lambda value: value)
    for value in (b"x" * 600000, b"small"):
        yield [producer.produce("large", value, partition=number) for number in range(PARTITIONS)]
    yield producer.close()
    found = yield everything(kafka, "large", 2 * PARTITIONS)
    for number in range(PARTITIONS):
        assert [len(record.value) for record in found if record.partition == number] == [600000, 5]


@on_loop(timeout=60)
def test_fetch_sessions(kafka):
    """Where there are some, a consumer that waits has nothing to tell, and its position is right all the same."""
    producer, consumer = (yield producer_of(kafka)), Noting(kafka.bootstrap, **QUICK)
    yield consumer.connect()
    for value in range(5):
        yield producer.produce("sessions", value, partition=value % PARTITIONS)
        assert (yield gathered(consumer, "sessions", 1)) == [value]
    fetches = len(consumer.fetches)
    while len(consumer.fetches) < fetches + 3:
        assert (yield consumer.consume("sessions")) == []
    epoch, asked, _, error = consumer.fetches[-1]
    assert (epoch > 0, asked, error) == ((True, 0, 0) if kafka.number >= (1, 1) else (False, PARTITIONS, 0))
    yield [producer.close(), consumer.close()]


@on_loop(timeout=60)
def test_timestamps(kafka, note):
    producer = yield producer_of(kafka)
    yield producer.produce("timestamps", 1, partition=0)
    yield producer.produce("timestamps", 2, partition=0, timestamp=1500000000000)
    yield producer.close()
    now, given = [record.timestamp for record in (yield everything(kafka, "timestamps", 2))]
    if kafka.number >= (0, 10):
        assert abs(now / 1000.0 - time.time()) < 60 and given == 1500000000000
        note("timestamps")
    else:
        assert now == given == -1
        note("timestamps", "0.10")


@on_loop(timeout=60)
def test_where_a_reader_starts(kafka, note):
    producer = yield producer_of(kafka)
    consumer = SingleConsumer(kafka.bootstrap, **QUICK)
    yield consumer.connect()
    yield producer.produce("starts", 1, partition=0)
    yield consumer.determine_offsets("starts", consumer.END)
    assert (yield consumer.consume("starts")) == []
    yield producer.produce("starts", 2, partition=0)
    values = []
    while not values:
        values = yield consumer.consume("starts")
    assert values == [2]
    yield consumer.close()
    assert [record.value for record in (yield everything(kafka, "starts", 2))] == [b"1", b"2"]
    note("SingleConsumer, from either end")
    for start in (datetime.timedelta(minutes=5), datetime.datetime(2020, 1, 1)):
        consumer = SingleConsumer(kafka.bootstrap, **QUICK)
        yield consumer.connect()
        if kafka.number >= (0, 10, 1):
            values = []
            while len(values) < 2:
                values += yield consumer.consume("starts", start=start)
            assert values == [1, 2]
            note("SingleConsumer, from a time")
        else:
            note("SingleConsumer, from a time", (yield needed(consume_forever(consumer, "starts", start))))
        yield consumer.close()
    yield producer.close()


@on_loop(timeout=90)
def test_groups(kafka, running_zookeeper, note):
    """Two members share, one leaves, and what is committed is where the next one begins."""
    producer = yield producer_of(kafka)

    def managed(number):
        protocols = (None, CooperativeStickyProtocol)
        options = dict(QUICK, session_timeout_ms=REAL_SESSION_MS, auto_offset_reset="earliest")
        if protocols[number]:
            options["membership_protocol"] = protocols[number]
        return ManagedConsumer(kafka.bootstrap, "managed-%d" % number, ["groups"], **options)

    def grouped(number):
        options = dict(QUICK, auto_offset_reset="earliest", topics=["groups"])
        return grouped_consumer(kafka, "grouped-%s" % kafka.version, running_zookeeper, **options)

    produced = 0
    for make, number in ((managed, 0), (managed, 1), (grouped, 0)):
        if make is managed and kafka.number < (0, 9):
            consumer = make(number)
            note("ManagedConsumer", (yield needed(connected_and_asked(consumer))))
            yield consumer.close()
            continue
        yield [producer.produce("groups", produced + more, partition=more % PARTITIONS) for more in range(10)]
        produced += 10
        apps = []
        for _ in range(2):
            consumer = make(number)
            yield consumer.connect()
            apps.append(App(consumer, "groups"))
        yield until(lambda: [len(app.share) for app in apps] == [1, 1])
        yield until(lambda: len(apps[0].handled + apps[1].handled) >= produced)
        yield apps.pop(0).stop()
        yield until(lambda: len(apps[0].share) == 2)
        yield apps.pop().stop()
        consumer = make(number)
        yield consumer.connect()
        yield until(lambda: consumer.coordinator_id is not None)
        assert (yield consumer.committed("groups")) == dict.fromkeys(range(PARTITIONS), produced // PARTITIONS)
        yield consumer.close()
        note(type(consumer).__name__)
    yield producer.close()


@gen.coroutine
def connected_and_asked(consumer):
    yield consumer.connect()
    yield consume_forever(consumer, "groups")


@gen.coroutine
def consume_forever(consumer, topic, start=None):
    while True:
        yield consumer.consume(topic, start=start)


@on_loop(timeout=120)
def test_a_handler_for_each_record(kafka, running_zookeeper, note, logbook):
    """... of each kind of group, and what becomes of one that can't be handled."""
    producer = yield producer_of(kafka)
    yield [producer.produce("processed", number, partition=number % PARTITIONS) for number in range(20)]
    yield producer.close()
    common = dict(QUICK, auto_offset_reset="earliest", topics=["processed"])

    def eager():
        return ManagedConsumer(kafka.bootstrap, "eager", session_timeout_ms=REAL_SESSION_MS, **common)

    def cooperative():
        protocol = CooperativeStickyProtocol
        return ManagedConsumer(
            kafka.bootstrap, "cooperative", session_timeout_ms=REAL_SESSION_MS, membership_protocol=protocol, **common
        )  # fmt: skip

    def grouped():
        return grouped_consumer(kafka, "by-" + kafka.version, running_zookeeper, **common)

    for make in (eager, cooperative, grouped) if kafka.number >= (0, 9) else (grouped,):
        tries, consumer = collections.Counter(), make()

        def handle(record):
            tries[record.value] += 1
            assert record.value != 7

        if kafka.number >= (0, 11):
            processing = consumer.process(handle, max_attempts=1, retry_later_ms=500)
            yield until(lambda: consumer.health()["processing"]["events"]["dead_lettered"] == 1)
            note("retry topics, dead letters")
        else:
            note("retry topics, dead letters", (yield needed(consumer.process(handle, retry_later_ms=500))))
            logbook.expect("process() stopped with an error")
            processing = consumer.process(handle, max_attempts=2, backoff_ms=10, on_failure="skip")
            yield until(lambda: consumer.health()["processing"]["events"]["skipped"] == 1)
        yield until(lambda: len(tries) == 20)
        yield consumer.close()
        yield processing
        assert sum(tries.values()) == 21 and tries[7] == 2
        logbook.expect("failed and was")
        logbook.allow("retry")
        consumer = make()
        yield consumer.connect()
        assert (yield consumer.committed("processed")) == dict.fromkeys(range(PARTITIONS), 20 // PARTITIONS)
        yield consumer.close()
    note("process()")


@on_loop(timeout=60)
def test_original_offset_requests_share_a_store(kafka):
    producer = yield producer_of(kafka)
    yield [producer.produce("original", number, partition=0) for number in range(2)]
    yield producer.close()
    for expected in [0], [1]:
        consumer = OwnOffsetsConsumer(kafka.bootstrap, "original", **QUICK)
        consumer.assigned = {"original": [0]}
        yield consumer.connect()
        values = []
        while not values:
            values = yield consumer.consume("original", max_records=1)
        yield consumer.close(acknowledge=True)
        assert values == expected
    versions = {(3,): (1, 1), (4,): (2, 1)}.get(kafka.number[:1], (0, 0))
    assert consumer.versions >= set(zip(("offset_commit", "offset_fetch"), versions))


@pytest.fixture
def kafka_of_zookeeper(kafka, running_zookeeper):
    """The same Kafka, with a ZooKeeper if it can have one."""
    if kafka.version != LAST_WITH_ZOOKEEPER:
        yield kafka
        return
    with KafkaServers(kafka.version, zookeeper="%s/kafka-%s" % (running_zookeeper.address, kafka.version)) as server:
        yield server


@on_loop(timeout=60)
def test_offsets_in_zookeeper(kafka_of_zookeeper, running_zookeeper, note, logbook):
    kafka = kafka_of_zookeeper
    producer = yield producer_of(kafka)
    yield [producer.produce("stored", number, partition=0) for number in range(5)]
    yield producer.close()
    options = dict(QUICK, topics=["stored"], auto_offset_reset="earliest", offset_storage="zookeeper")
    consumer = grouped_consumer(kafka, "stored-%s" % kafka.version, running_zookeeper, **options)
    yield consumer.connect()
    if number_of(kafka.version) < (4,):
        values = []
        while len(values) < 5:
            values += yield consumer.consume("stored")
        yield consumer.close(acknowledge=True)
        with closing(KazooClient(kafka.zookeeper)) as client:
            client.start()
            path = "/consumers/stored-%s/offsets/stored/0" % kafka.version
            assert client.get(path)[0] == b"5"
            client.stop()
        if kafka.version == LAST_WITH_ZOOKEEPER:
            logbook.expect("Move them to Kafka before the migration")
        note("offsets in ZooKeeper")
    else:
        note("offsets in ZooKeeper", (yield needed(consume_forever(consumer, "stored"))))
        yield consumer.close()


@on_loop(timeout=60)
def test_headers_and_idempotence(kafka, note, logbook):
    producer = yield producer_of(kafka)
    insistent = yield producer_of(kafka, enable_idempotence=True)
    if kafka.number >= (0, 11):
        yield producer.produce("headers", 1, headers=[("a", b"b")])
        (record,) = yield everything(kafka, "headers", 1)
        assert record.headers == [("a", b"b")] and producer._accumulator.numbering.is_on
        yield insistent.produce("headers", 2)
        note("headers")
        note("idempotence")
    else:
        note("headers", (yield needed(producer.produce("headers", 1, headers=[("a", b"b")]))))
        note("idempotence", (yield needed(insistent.produce("headers", 1))))
        logbook.expect("Kafka 0.11")
        yield producer.produce("headers", 1)
        assert not producer._accumulator.numbering.is_on
    yield producer.close()
    yield insistent.close()


@on_loop(timeout=60)
def test_transactions(kafka, note):
    producer = Producer(kafka.bootstrap, transactional_id="versions")
    if kafka.number >= (0, 11):
        yield producer.connect()
        for value in ("aborted", "committed"):
            transaction = producer.transaction()
            yield transaction.begin()
            yield producer.produce("transactions", value, partition=0)
            yield transaction.commit() if value == "committed" else transaction.abort()
        (record,) = yield everything(kafka, "transactions", 1, isolation_level="read_committed")
        assert record.value == b'"committed"'
        note("transactions")
    else:
        assert (yield needed(producer.connect())) == "0.11"
        note("transactions", "0.11")
    yield producer.close()


@on_loop(timeout=100)
def test_delayed_requests_are_fenced(kafka, logbook):
    if kafka.number < (2, 8):
        pytest.skip("the intercepting proxy needs flexible versions")
    yield delayed_requests.check_failed_record_is_fenced(kafka.bootstrap[0], "delayed-produce")
    yield delayed_requests.check_delayed_commit_is_fenced(kafka.bootstrap[0], "delayed-commit")
    logbook.expect("the outcome is unknown")


def test_all_of_them_are_there():
    assert set(VERSIONS) == set(maven.SCALA) | {LAST_WITH_ZOOKEEPER, maven.KAFKA} == set(documented_features())


def documented_features():
    """Return the table of docs/compatibility.rst as {version: {feature: cell}}."""
    with io.open(PAGE, encoding="utf-8") as page:
        section = page.read().partition("Supported Kafka versions")[2].partition("Message formats")[0]
    tested = re.findall(r"\d[\d.]+\d", re.search(r"(?s)is tested on (.+?)\.\s", section).group(1))
    rows = re.findall(r"(?m)^(\d[\d.]+)  +(.+)$", section)
    minimums = {feature: minimum for minimum, features in rows for feature in features.split("; ")}

    def numbers(version):
        return [int(each) for each in version.split(".")]

    def cell(feature, version):
        if feature == "offsets in ZooKeeper":  # The sentence below the table
            return "yes" if numbers(version) <= numbers(LAST_WITH_ZOOKEEPER) else "no"
        return "yes" if numbers(version) >= numbers(minimums[feature]) else minimums[feature]

    return {version: {feature: cell(feature, version) for feature in FEATURES} for version in tested}


def test_the_documentation_has_what_worked(kafka, cells):
    lacking = [feature for feature in FEATURES if (feature, kafka.version) not in cells]
    assert not lacking, "the tests of these have failed, or weren't run with this one: %r" % lacking
    assert documented_features()[kafka.version] == {feature: cells[feature, kafka.version] for feature in FEATURES}
