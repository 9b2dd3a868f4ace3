"""Kafka 0.11 to 2.7 has record batches but no topic ids, so a consumer compares a record there too."""

import pytest
from tornado import gen

from kiel.consuming.partitions import fingerprints
from kiel.protocol.fetch import FetchResponse
from kiel.runtime.log_once import WARN_AFTER_SECONDS
from tests.support import batches
from tests.support.clients import GROUP, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing, code, committed
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, KAFKA_2_0, KAFKA_4_4, Error, HangUp, Late, ScriptedCluster
from tests.support.waiting import until

KAFKA_2_7 = dict(KAFKA_2_0, fetch=(0, 12), metadata=(0, 9), offset=(0, 5), offset_for_leader_epoch=(0, 3))
RELEASES = {"0.11": KAFKA_0_11, "2.0": KAFKA_2_0, "2.7": KAFKA_2_7}
OLD = [1, 2, 3]
NEW = [11, 12, 13, 14, 15]
GZIP = 1
PRODUCER_ID = 7
# The default, with which a fetch waits for half a second
DEFAULT_WAIT = {"max_wait_time": 1000}

every_release = pytest.mark.parametrize("versions", RELEASES.values(), ids=list(RELEASES))


def numbers(values, **options):
    return batches.batch([b"%d" % value for value in values], **options)


def cluster_of(versions, brokers=1, **options):
    kafka = ScriptedCluster(brokers, versions)
    kafka.topics = {"t": {0: 1}}
    kafka.append("t", 0, numbers(OLD, **options))
    return kafka


def replace(kafka, *contents):
    kafka.log("t", 0).cut(0)
    for values in contents:
        kafka.append("t", 0, numbers(values))


def checks(kafka):
    return [call for call in kafka.seen("fetch") if call.body.min_bytes == 0]


def expect_replay(logbook):
    assert len(logbook.expect("belongs to a log that was truncated or recreated")) == 1
    logbook.expect("redelivers up to")


@gen.coroutine
def run_member(kafka, count):
    consumer = yield member_of(kafka)
    values = yield gathered(consumer, "t", count, start=None, seconds=5)
    yield consumer.close(acknowledge=True)
    return values


@gen.coroutine
def caught_up_member(kafka, **options):
    app = Bearing((yield member_of(kafka, **options)), "t")
    yield until(lambda: committed(kafka) == {0: 3})
    count = len(kafka.seen("fetch"))
    yield until(lambda: len(kafka.seen("fetch")) > count + 2)
    return app


@every_release
@pytest.mark.parametrize("codec", [0, GZIP])
@on_loop()
def test_next_owner_reads_a_recreated_topic_from_its_beginning(logbook, versions, codec):
    with cluster_of(versions, codec=codec) as kafka:
        yield run_member(kafka, 3)
        replace(kafka, NEW[:3], NEW[3:])
        assert (yield run_member(kafka, 5)) == NEW
    expect_replay(logbook)


@every_release
@on_loop()
def test_running_member_checks_after_a_failed_fetch(logbook, versions):
    with cluster_of(versions) as kafka:
        app = yield caught_up_member(kafka)
        broker = kafka.brokers[0]
        broker.on("fetch", Error(code("UNKNOWN_TOPIC_OR_PARTITION")))
        yield until(lambda: checks(kafka))
        replace(kafka, NEW[:3], NEW[3:])
        broker.on("fetch", None)
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW
    expect_replay(logbook)


@every_release
@on_loop()
def test_topic_that_is_refilled_during_a_pause_is_read_from_its_beginning(logbook, versions):
    with cluster_of(versions) as kafka:
        app = yield caught_up_member(kafka)
        app.consumer.pause("t")
        yield gen.sleep(2 * fingerprints.UNPROBED_SECONDS)
        replace(kafka, NEW[:3], NEW[3:])
        app.consumer.resume("t")
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW
    expect_replay(logbook)


@every_release
@on_loop()
def test_batch_that_spans_the_position_reveals_a_refill_during_one_fetch(logbook, versions):
    with cluster_of(versions) as kafka:
        app = yield caught_up_member(kafka, **DEFAULT_WAIT)
        replace(kafka, NEW)
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW
    expect_replay(logbook)


@every_release
@on_loop(60)
def test_consumer_that_keeps_fetching_sends_no_other_request(versions):
    with cluster_of(versions) as kafka:
        app = yield caught_up_member(kafka, **DEFAULT_WAIT)
        for value, quiet_seconds in enumerate([0.1, 0.7, 5, 0.3], 4):
            yield gen.sleep(quiet_seconds)
            kafka.append("t", 0, numbers([value]))
            yield until(lambda value=value: value in app.values)
        yield app.stop()
        assert checks(kafka) == []


@every_release
@on_loop()
def test_pause_costs_one_probe_without_a_format_conversion(versions):
    with cluster_of(versions) as kafka:
        app = yield caught_up_member(kafka)
        app.consumer.pause("t")
        yield gen.sleep(2 * fingerprints.UNPROBED_SECONDS)
        kafka.append("t", 0, numbers([4]))
        app.consumer.resume("t")
        yield until(lambda: 4 in app.values)
        yield app.stop()
        (probe,) = checks(kafka)
        assert probe.version >= fingerprints.KAFKA_0_11_FETCH and app.values == [1, 2, 3, 4]


@on_loop()
def test_throttled_probe_is_repeated_and_discards_no_records():
    with cluster_of(KAFKA_2_0) as kafka:
        app = yield caught_up_member(kafka)
        app.consumer.pause("t")
        yield gen.sleep(2 * fingerprints.UNPROBED_SECONDS)
        throttled = FetchResponse(throttle_time_ms=200, responses=[])
        kafka.brokers[0].on("fetch", lambda call: throttled if checks(kafka) == [call] else None)
        kafka.append("t", 0, numbers([4]))
        app.consumer.resume("t")
        yield until(lambda: 4 in app.values)
        first, second = checks(kafka)
        assert second.body == first.body
        assert app.consumer.metrics()["throttled_seconds"] == pytest.approx(0.2)
        yield app.stop()


# An intact log never looks replaced. A replay would also log a warning, which fails the test.


def keep_log(log):
    pass


def compact_last_record(log):
    log.batches.clear()
    log.put(numbers(OLD[:2], last_offset_delta=2), 0, 2)


def compact_all_records(log):
    log.batches.clear()
    log.put(batches.empty(2), 0, 2)


def recompress(log):
    log.batches.clear()
    log.put(numbers(OLD, codec=GZIP), 0, 2)


def delete_part_of_the_batch(log):
    log.truncate(2)


def delete_all_records(log):
    log.truncate(3)


CHANGES = [keep_log, compact_last_record, compact_all_records, recompress, delete_part_of_the_batch, delete_all_records]


@pytest.mark.parametrize("change", CHANGES)
@on_loop()
def test_next_owner_repeats_nothing_of_the_same_log(change):
    with cluster_of(KAFKA_2_0) as kafka:
        yield run_member(kafka, 3)
        change(kafka.log("t", 0))
        kafka.append("t", 0, numbers([4]))
        assert (yield run_member(kafka, 1)) == [4]
        assert checks(kafka)


@pytest.mark.parametrize("change", CHANGES)
@on_loop()
def test_paused_member_repeats_nothing_of_the_same_log(change):
    with cluster_of(KAFKA_2_0) as kafka:
        app = yield caught_up_member(kafka)
        app.consumer.pause("t")
        yield gen.sleep(2 * fingerprints.UNPROBED_SECONDS)
        change(kafka.log("t", 0))
        kafka.append("t", 0, numbers([4]))
        app.consumer.resume("t")
        yield until(lambda: 4 in app.values)
        yield app.stop()
        assert app.values == [1, 2, 3, 4] and checks(kafka)


@pytest.mark.parametrize("outcome", [batches.COMMIT, batches.ABORT], ids=["commit", "abort"])
@pytest.mark.parametrize("is_replaced", [False, True])
@on_loop()
def test_transaction_marker_before_an_untagged_commit_identifies_the_log(logbook, outcome, is_replaced):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        kafka.topics = {"t": {0: 1}}
        log = kafka.log("t", 0)
        log.put(numbers(OLD[:2], attributes=batches.TRANSACTIONAL, producer_id=PRODUCER_ID), 0, 1)
        log.put((2).to_bytes(8) + batches.marker(outcome, PRODUCER_ID)[8:])
        kafka.group(GROUP).commit({("t", 0): (3, "", -1)})
        app = yield caught_up_member(kafka)
        yield until(lambda: checks(kafka))
        kafka.brokers[0].on("fetch", [HangUp()])
        yield until(lambda: not kafka.brokers[0].scripted_left("fetch"))
        if is_replaced:
            replace(kafka, NEW[:3])
        kafka.append("t", 0, numbers(NEW[3:]))
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == (NEW if is_replaced else NEW[3:]) and len(checks(kafka)) > 1
    if is_replaced:
        expect_replay(logbook)


@on_loop()
def test_follower_that_is_behind_causes_no_replay():
    with cluster_of(KAFKA_2_7, brokers=2) as kafka:
        app = yield caught_up_member(kafka, rack="north")
        _, follower = kafka.brokers
        follower.on("fetch", Error(code("OFFSET_OUT_OF_RANGE")))
        kafka.near = {"north": 2}
        yield until(lambda: follower.seen("fetch"))
        kafka.append("t", 0, numbers([4]))
        yield until(lambda: 4 in app.values)
        yield app.stop()
        assert app.values == [1, 2, 3, 4] and follower.seen("fetch")[0] in checks(kafka)


@on_loop()
def test_topic_with_an_id_is_not_sampled():
    with cluster_of(KAFKA_4_4) as kafka:
        kafka.group(GROUP).commit({("t", 0): (3, "", -1)})
        app = yield caught_up_member(kafka)
        yield app.stop()
        assert checks(kafka) == []


@on_loop(60)
def test_successful_check_does_not_hide_refused_fetches(logbook):
    with cluster_of(KAFKA_2_0) as kafka:
        app = yield caught_up_member(kafka, retry_backoff_ms=500, retry_backoff_max_ms=1000, **DEFAULT_WAIT)
        refusal = Error(code("UNKNOWN_SERVER_ERROR"))
        kafka.brokers[0].on("fetch", lambda call: refusal if call.body.min_bytes else None)
        yield until(lambda: app.consumer.health().get("refused"), 4 * WARN_AFTER_SECONDS, interval=0.5)
        assert checks(kafka)
        kafka.brokers[0].on("fetch", None)
        yield until(lambda: "refused" not in app.consumer.health(), interval=0.5)
        yield app.stop()
    logbook.expect("Fetch for topic t [0] has been refused")


@on_loop(60)
def test_truncation_is_left_to_the_leader_epochs_despite_slow_metadata(logbook):
    with cluster_of(KAFKA_2_7, brokers=2) as kafka:
        kafka.append("t", 0, numbers([4]))
        app = Bearing((yield member_of(kafka, **DEFAULT_WAIT)), "t")
        yield until(lambda: committed(kafka) == {0: 4})
        for broker in kafka.brokers:
            broker.on("metadata", Late(1))
        kafka.log("t", 0).cut(3)
        kafka.move("t", 0, 2)
        kafka.move("t", 0, 1)
        kafka.append("t", 0, numbers([14, 15]))
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == [1, 2, 3, 4, 14, 15]
    logbook.expect("resuming at the truncation offset")
