"""Without topic ids, a consumer compares one record to notice a log that was replaced and has grown back."""

import pytest
from tornado import gen

import kiel
from kiel.consuming.fetching import log_check
from kiel.consuming.partitions import fingerprints
from kiel.protocol import records
from kiel.protocol.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from tests.support.clients import GROUP, SCRIPTED, consumer_of, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing, code, committed
from tests.support.loop import on_loop
from tests.support.old_scripted import begin_starting, finish_starting
from tests.support.scripted import KAFKA_0_10, KAFKA_4_4, Error, HangUp, Late, ScriptedCluster
from tests.support.waiting import until

OLD = [1, 2, 3]
NEW = [11, 12, 13, 14, 15]
REPLACED = "offset 3 belongs to a log that was truncated or recreated"
KAFKA_0_10_2 = dict(KAFKA_0_10, fetch=(0, 3))


def write(kafka, values, partition=0, magic=1, timestamp=1000, padding=0):
    for value in values:
        builder = records.builder(magic)
        builder.append(timestamp, b"key", b"%d" % value + b" " * padding, None)
        kafka.append("t", partition, builder.build())


def old_cluster(brokers=1, versions=KAFKA_0_10):
    kafka = ScriptedCluster(brokers, versions)
    kafka.topics = {"t": {0: 1}}
    write(kafka, OLD)
    return kafka


def replace(kafka, values=NEW, kept=0, **options):
    kafka.log("t", options.get("partition", 0)).cut(kept)
    write(kafka, values, **options)


def interrupt(kafka, answer=None):
    """End the fetch in flight, as a deletion or a restart does. Return a Future of when the next one has failed."""
    broker = kafka.brokers[0]
    broker.on("fetch", answer or Error(code("UNKNOWN_TOPIC_OR_PARTITION")))
    count = len(broker.seen("fetch"))
    return until(lambda: len(broker.seen("fetch")) > count + 1)


def resume(kafka):
    kafka.brokers[0].on("fetch", None)


def idle(kafka):
    """Return a Future of when a whole fetch has waited for records in vain."""
    count = len(kafka.seen("fetch"))
    return until(lambda: len(kafka.seen("fetch")) > count + 2)


def stored_metadata(kafka):
    return kafka.group(GROUP).offsets["t", 0][1]


def start_at_zero(kafka):
    kafka.group(GROUP).commit({("t", 0): (0, "committed by old kiel-start=1700000000000,1,0", -1)})


def checks(kafka):
    return [call for call in kafka.seen("fetch") if call.body.min_bytes == 0]


def expect_replay(logbook):
    assert len(logbook.expect(REPLACED)) == 1
    logbook.expect("redelivers up to 3 records")


@gen.coroutine
def run_member(kafka, count, **options):
    """Return the next `count` values of a new member, which then commits and leaves."""
    consumer = yield member_of(kafka, **options)
    values = yield gathered(consumer, "t", count, start=None, seconds=5)
    yield consumer.close(acknowledge=True)
    raise gen.Return(values)


@gen.coroutine
def caught_up_member(kafka, **options):
    app = Bearing((yield member_of(kafka, **options)), "t")
    yield until(lambda: committed(kafka) == {0: 3})
    raise gen.Return(app)


# A different record is an out-of-range offset


@pytest.mark.parametrize("values", [NEW, NEW[:3]], ids=["longer", "same length"])
@on_loop()
def test_next_owner_reads_a_recreated_topic_from_its_beginning(logbook, values):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka, values)
        assert (yield run_member(kafka, len(values))) == values
        write(kafka, [16])
        assert (yield run_member(kafka, 1)) == [16]
    expect_replay(logbook)


@pytest.mark.parametrize("answer", [None, HangUp()], ids=["error", "disconnect"])
@on_loop()
def test_running_member_checks_after_a_failed_fetch(logbook, answer):
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield interrupt(kafka, answer)
        replace(kafka)
        resume(kafka)
        yield until(lambda: app.values == OLD + NEW)
        yield app.stop()
        assert committed(kafka) == {0: 5} and app.told == []
    expect_replay(logbook)


@pytest.mark.parametrize("count", [3, 5], ids=["same length", "longer"])
@on_loop()
def test_topic_that_is_refilled_during_one_fetch_is_read_from_its_beginning(logbook, count):
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield idle(kafka)
        replace(kafka, NEW[:count])
        yield idle(kafka)
        write(kafka, NEW[count:])
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW and committed(kafka) == {0: 5} and app.told == []
    expect_replay(logbook)


@on_loop()
def test_topic_that_is_refilled_during_a_pause_is_read_from_its_beginning(logbook):
    with old_cluster() as kafka:
        consumer = yield consumer_of(kafka, **SCRIPTED)
        assert (yield gathered(consumer, "t", 3)) == OLD
        consumer.pause("t")
        yield gen.sleep(0.2)
        replace(kafka)
        consumer.resume("t")
        assert (yield gathered(consumer, "t", 5, start=None, seconds=5)) == NEW
        yield consumer.close()
    expect_replay(logbook)


@on_loop()
def test_buffered_records_are_delivered_before_those_of_a_refilled_topic(logbook):
    with old_cluster() as kafka:
        consumer = yield member_of(kafka, max_poll_records=1)
        assert (yield gathered(consumer, "t", 1, start=None)) == [1]
        yield idle(kafka)
        replace(kafka)
        yield until(lambda: checks(kafka))
        assert (yield gathered(consumer, "t", 7, start=None, seconds=5)) == [2, 3] + NEW
        yield consumer.close()
    expect_replay(logbook)


@pytest.mark.parametrize("failure", [HangUp(), Error(code("REQUEST_TIMED_OUT"))], ids=["disconnect", "error"])
@pytest.mark.parametrize("is_replaced", [False, True])
@on_loop()
def test_failed_probe_is_followed_by_a_check(logbook, is_replaced, failure):
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield idle(kafka)
        broker = kafka.brokers[0]
        broker.on("fetch", lambda call: failure if checks(kafka) == [call] else broker.usual(call))
        replace(kafka, NEW, kept=0 if is_replaced else 3)
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW and app.told == [] and len(checks(kafka)) > 1
    if is_replaced:
        expect_replay(logbook)


@pytest.mark.parametrize("failure", [HangUp(), Error(code("REQUEST_TIMED_OUT"))], ids=["disconnect", "error"])
@on_loop()
def test_probe_that_always_fails_does_not_stall_a_slow_link(failure):
    def answer(call):
        is_probe = call.body.topics[0].partitions[0].partition_max_bytes == fingerprints.HEADER.size
        return failure if is_probe else Late(2 * fingerprints.MIN_RECREATE_SECONDS)

    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield idle(kafka)
        kafka.brokers[0].on("fetch", answer)
        write(kafka, [4])
        yield until(lambda: len(app.values) > 3)
        yield app.stop()
        assert app.values == [1, 2, 3, 4] and app.told == []


@on_loop()
def test_broker_that_supports_no_probe_delivers_records():
    with old_cluster(versions=dict(KAFKA_0_10, fetch=(3, 3))) as kafka:
        app = yield caught_up_member(kafka)
        yield idle(kafka)
        write(kafka, [4])
        yield until(lambda: len(app.values) > 3)
        yield app.stop()
        assert app.values == [1, 2, 3, 4] and app.told == []


@on_loop()
def test_probe_and_check_have_the_timeout_of_a_fetch(logbook):
    with old_cluster() as kafka:
        consumer = yield consumer_of(kafka, **dict(SCRIPTED, request_timeout_ms=400, max_wait_time=3000))
        assert (yield gathered(consumer, "t", 3)) == OLD
        consumer.pause("t")
        kafka.brokers[0].on("fetch", lambda call: Late(0.6) if call in checks(kafka) else None)
        yield gen.sleep(0.2)
        replace(kafka)
        consumer.resume("t")
        assert (yield gathered(consumer, "t", 5, start=None, seconds=10)) == NEW
        yield consumer.close()
    expect_replay(logbook)


@on_loop()
def test_idle_partition_is_still_probed_after_a_check(logbook):
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield idle(kafka)
        kafka.brokers[0].on("fetch", [HangUp()])
        yield until(lambda: checks(kafka))
        yield idle(kafka)
        replace(kafka)
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW
    expect_replay(logbook)


@on_loop()
def test_refilled_topic_is_noticed_before_any_record_was_delivered(logbook):
    with old_cluster() as kafka:
        kafka.topics["t"][1] = 1
        write(kafka, OLD, partition=1)
        consumer = yield member_of(kafka, max_poll_records=1)
        (first,) = yield gathered(consumer, "t", 1, start=None, records=True)
        other = 1 - first.partition
        yield idle(kafka)
        replace(kafka, partition=other)
        yield until(lambda: checks(kafka))
        found = yield gathered(consumer, "t", 10, start=None, records=True, seconds=5)
        assert [each.value for each in found if each.partition == other] == OLD + NEW
        yield consumer.close()
    expect_replay(logbook)


@pytest.mark.parametrize("versions", [KAFKA_0_10, KAFKA_0_10_2], ids=["0.10.0", "0.10.2"])
@on_loop()
def test_quiet_partitions_are_probed_only_when_records_arrive_with_one_small_request(versions):
    partitions = range(log_check.MAX_PARTITIONS + 10)
    with ScriptedCluster(1, versions) as kafka:
        kafka.topics = {"t": dict.fromkeys(partitions, 1)}
        for partition in partitions:
            write(kafka, [1], partition, padding=2 * log_check.FETCH_BYTES)
        consumer = yield member_of(kafka)
        yield gathered(consumer, "t", len(partitions), start=None)
        yield idle(kafka)
        assert checks(kafka) == []
        for partition in partitions:
            write(kafka, [2], partition)
        assert (yield gathered(consumer, "t", len(partitions), start=None)) == [2] * len(partitions)
        yield consumer.close()
        (probe,) = checks(kafka)
        assert [each.partition_max_bytes for each in probe.body.topics[0].partitions] == [16] * len(partitions)


@on_loop()
def test_next_owner_notices_a_topic_that_is_refilled_before_its_first_record(logbook):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        app = Bearing((yield member_of(kafka)), "t")
        yield idle(kafka)
        replace(kafka)
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == NEW
    expect_replay(logbook)


@on_loop()
def test_changed_header_of_the_same_record_repeats_nothing():
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield idle(kafka)
        replace(kafka, OLD + NEW, timestamp=2000)
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == OLD + NEW


@pytest.mark.parametrize(
    ("offset", "seconds", "expected"),
    [(1, 0.04, False), (10, 0.1, True), (10**7, 1.0, False), (10**7, 60.0, True)],
    ids=["busy", "new topic", "long log", "long pause"],
)
def test_only_a_log_that_had_time_to_grow_back_needs_a_check(offset, seconds, expected):
    assert fingerprints.can_refill(offset, seconds) == expected


@on_loop()
def test_paused_consumer_checks_after_an_unclean_election(logbook):
    with old_cluster(brokers=2) as kafka:
        consumer = yield consumer_of(kafka, **SCRIPTED)
        assert (yield gathered(consumer, "t", 3)) == OLD
        consumer.pause("t")
        yield gen.sleep(0.2)
        kafka.move("t", 0, 2)
        replace(kafka, NEW, kept=2)
        yield consumer.cluster.refresh()
        consumer.resume("t")
        assert (yield gathered(consumer, "t", 7, start=None)) == [1, 2] + NEW
        yield consumer.close()
    expect_replay(logbook)


@on_loop()
def test_buffered_records_are_delivered_before_the_check(logbook):
    with old_cluster() as kafka:
        consumer = yield member_of(kafka, max_poll_records=1)
        assert (yield gathered(consumer, "t", 1, start=None)) == [1]
        kafka.brokers[0].on("fetch", [HangUp()])
        yield until(lambda: not kafka.brokers[0].scripted_left("fetch"))
        replace(kafka)
        assert (yield gathered(consumer, "t", 7, start=None)) == [2, 3] + NEW
        yield consumer.close()
    expect_replay(logbook)


@on_loop()
def test_log_that_grows_back_right_after_the_check_is_reset(logbook):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka, [])
        broker = kafka.brokers[0]

        def answer_and_grow(call):
            response = broker.usual(call)
            write(kafka, NEW)
            return response

        broker.on("fetch", [answer_and_grow])
        assert (yield run_member(kafka, 5)) == NEW
    logbook.expect("redelivers up to 3 records")


@on_loop()
def test_given_back_batch_keeps_the_fingerprint(logbook):
    with old_cluster() as kafka:
        consumer = yield member_of(kafka)
        yield gathered(consumer, "t", 3, start=None)
        consumer.give_back("t", 2)
        yield consumer.close()
        replace(kafka)
        assert (yield run_member(kafka, 5)) == NEW
    logbook.expect("truncated or recreated")


@gen.coroutine
def give_back_after_one(kafka):
    """Commit offset 1, with the Fingerprint of offset 2."""
    consumer = yield member_of(kafka)
    yield gathered(consumer, "t", 3, start=None)
    consumer.give_back("t", 1)
    yield consumer.close()


@pytest.mark.parametrize("count", [1, 2], ids=["ends at the position", "ends at the record"])
@on_loop()
def test_log_that_ends_before_a_given_back_record_is_read_from_its_beginning(logbook, count):
    with old_cluster() as kafka:
        yield give_back_after_one(kafka)
        replace(kafka, NEW[:count])
        assert (yield run_member(kafka, count)) == NEW[:count]
    logbook.expect("truncated or recreated")


@on_loop()
def test_latest_keeps_the_offset_in_a_log_that_ends_before_a_given_back_record(logbook):
    with old_cluster() as kafka:
        yield give_back_after_one(kafka)
        replace(kafka, NEW[:2])
        assert (yield run_member(kafka, 1, out_of_range_reset="latest")) == [12]
    logbook.expect("Continuing at that offset")


@pytest.mark.parametrize("is_paused", [False, True])
@on_loop()
def test_member_at_an_untagged_commit_samples_the_log(logbook, is_paused):
    with old_cluster() as kafka:
        kafka.group(GROUP).commit({("t", 0): (3, "", -1)})
        app = Bearing((yield member_of(kafka)), "t")
        yield idle(kafka)
        yield idle(kafka)
        assert len(checks(kafka)) == 1
        if is_paused:
            app.consumer.pause("t")
            yield gen.sleep(0.2)
        replace(kafka)
        app.consumer.resume("t")
        yield until(lambda: 15 in app.values)
        yield app.stop()
        assert app.values == NEW
    expect_replay(logbook)


@on_loop()
def test_expired_record_is_sampled_only_once():
    with old_cluster() as kafka:
        kafka.group(GROUP).commit({("t", 0): (3, "", -1)})
        expire_all_records(kafka)
        app = Bearing((yield member_of(kafka)), "t")
        yield idle(kafka)
        kafka.brokers[0].on("fetch", [HangUp()])
        yield idle(kafka)
        write(kafka, [4])
        yield until(lambda: app.values == [4])
        yield app.stop()
        assert len(checks(kafka)) == 1


@pytest.mark.parametrize("versions", [KAFKA_0_10, KAFKA_0_10_2], ids=["0.10.0", "0.10.2"])
@on_loop()
def test_many_partitions_with_large_records_are_checked(logbook, versions):
    partitions = range(log_check.MAX_PARTITIONS + 10)
    with ScriptedCluster(1, versions) as kafka:
        kafka.topics = {"t": dict.fromkeys(partitions, 1)}
        for partition in partitions:
            write(kafka, [1], partition, padding=2 * log_check.FETCH_BYTES)
        yield run_member(kafka, len(partitions))
        for partition in partitions[::2]:
            replace(kafka, [2], partition=partition, padding=2 * log_check.FETCH_BYTES)
        consumer = yield member_of(kafka)
        found = yield gathered(consumer, "t", len(partitions[::2]), start=None, records=True)
        assert sorted(each.partition for each in found) == list(partitions[::2])
        assert (yield consumer.consume("t", timeout_ms=300)) == []
        yield consumer.close()
    logbook.expect("truncated or recreated")


@on_loop()
def test_none_raises_until_the_application_seeks():
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka)
        consumer = yield member_of(kafka, out_of_range_reset="none")
        for _ in range(2):
            with pytest.raises(kiel.NoOffsetsError, match=REPLACED):
                yield gathered(consumer, "t", 1, start=None)
        consumer.seek("t", 0, 1)
        assert (yield gathered(consumer, "t", 4, start=None)) == NEW[1:]
        yield consumer.close()


@pytest.mark.parametrize(
    "name, policy",
    [("out_of_range_reset", "nearest"), ("out_of_range_reset", "latest"), ("auto_offset_reset", "latest")],
)
@on_loop()
def test_other_policies_keep_the_offset_and_warn_once(logbook, name, policy):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka)
        assert (yield run_member(kafka, 2, **{name: policy})) == [14, 15]
        write(kafka, [16])
        assert (yield run_member(kafka, 1, **{name: policy})) == [16]
    assert len(logbook.expect('skips any new records before it (%s is "%s")' % (name, policy))) == 1


# What must never cause a replay. Each replay also logs a warning, which would fail the test.


def keep_log(kafka):
    pass


def compact_last_record(kafka):
    del kafka.log("t", 0).batches[2]


def expire_all_records(kafka):
    kafka.log("t", 0).truncate(3)


def convert_format(kafka):
    replace(kafka, OLD, magic=0)


def rewrite_timestamps(kafka):
    replace(kafka, OLD, timestamp=2000)


def compress(kafka):
    builder = records.builder(1, codec=1)
    for value in OLD:
        builder.append(1000, b"key", b"%d" % value, None)
    replace(kafka, [])
    kafka.append("t", 0, builder.build())


CHANGES = [keep_log, compact_last_record, expire_all_records, convert_format, rewrite_timestamps, compress]


@pytest.mark.parametrize("change", CHANGES)
@on_loop()
def test_next_owner_repeats_nothing_of_the_same_log(change):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        change(kafka)
        write(kafka, [4])
        assert (yield run_member(kafka, 1)) == [4]
        assert len(checks(kafka)) == 1


@pytest.mark.parametrize("change", CHANGES)
@on_loop()
def test_running_member_repeats_nothing_of_the_same_log(change):
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        yield interrupt(kafka)
        change(kafka)
        write(kafka, [4])
        resume(kafka)
        yield until(lambda: len(app.values) > 3)
        yield app.stop()
        assert app.values == [1, 2, 3, 4] and checks(kafka)


@on_loop()
def test_truncation_after_the_last_delivered_record_repeats_nothing():
    with old_cluster() as kafka:
        consumer = yield member_of(kafka, max_poll_records=2)
        assert (yield consumer.consume("t")) == [1, 2]
        yield consumer.close(acknowledge=True)
        replace(kafka, NEW, kept=2)
        assert (yield run_member(kafka, 5)) == NEW


@on_loop()
def test_record_above_a_new_leaders_high_watermark_proves_nothing():
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        empty = FetchableTopicResponse(topic="t", partitions=[PartitionData(high_watermark=2, records=b"")])
        kafka.brokers[0].on("fetch", FetchResponse(responses=[empty]), times=2)
        write(kafka, [4])
        assert (yield run_member(kafka, 1)) == [4]


@pytest.mark.parametrize("name", ["CORRUPT_MESSAGE", "UNKNOWN_SERVER_ERROR"])
@on_loop()
def test_unreadable_record_proves_nothing(name):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        kafka.brokers[0].on("fetch", lambda call: Error(code(name)) if call in checks(kafka) else None)
        write(kafka, [4])
        assert (yield run_member(kafka, 1)) == [4]


@pytest.mark.parametrize("offset", [1, 3, 4])
@on_loop()
def test_seek_during_the_check_stands(offset):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka)
        kafka.brokers[0].on("fetch", [Late(0.5)])
        consumer = yield member_of(kafka)
        yield until(lambda: checks(kafka))
        consumer.seek("t", 0, offset)
        assert (yield gathered(consumer, "t", 5 - offset, start=None)) == NEW[offset:]
        yield consumer.close()


@on_loop()
def test_seek_during_the_check_applies_to_the_log_of_that_time(logbook):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        kafka.brokers[0].on("fetch", [Late(0.5)])
        consumer = yield member_of(kafka)
        yield until(lambda: checks(kafka))
        consumer.seek("t", 0, 3)
        yield idle(kafka)
        replace(kafka)
        assert (yield gathered(consumer, "t", 5, start=None, seconds=5)) == NEW
        yield consumer.close()
    expect_replay(logbook)


@on_loop()
def test_committed_seek_has_no_fingerprint():
    with old_cluster() as kafka:
        consumer = yield member_of(kafka)
        yield gathered(consumer, "t", 3, start=None)
        consumer.pause("t")
        consumer.seek("t", 0, 2)
        yield consumer.close()
        replace(kafka)
        assert (yield run_member(kafka, 3)) == NEW[2:]
        assert checks(kafka) == []


@pytest.mark.parametrize(
    "offset, metadata", [(3, "committed by old"), (3, ""), (3, "x kiel-record=3,2,bad"), (4, None)]
)
@on_loop()
def test_commit_without_a_fingerprint_for_its_offset_is_trusted(offset, metadata):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka)
        kafka.group(GROUP).commit({("t", 0): (offset, stored_metadata(kafka) if metadata is None else metadata, -1)})
        assert (yield run_member(kafka, 5 - offset)) == NEW[offset:]
        assert checks(kafka) == []


@on_loop(60)
def test_starting_broker_repeats_nothing(logbook):
    with old_cluster() as kafka:
        app = yield caught_up_member(kafka)
        broker = kafka.brokers[0]
        broker.down()
        begin_starting(broker)
        broker.on("fetch", Error(code("UNKNOWN_TOPIC_OR_PARTITION")))
        count = len(broker.seen("metadata"))
        broker.up()
        yield until(lambda: len(broker.seen("metadata")) > count + 3)
        finish_starting(broker)
        broker.on("fetch", None)
        broker.on("fetch", Error(code("NOT_LEADER_OR_FOLLOWER")), times=2)
        write(kafka, [4])
        yield until(lambda: len(app.values) > 3)
        yield app.stop()
        assert app.values == [1, 2, 3, 4] and len(checks(kafka)) >= 3


# Limits and errors


@on_loop()
def test_topic_with_an_id_gets_no_tag_and_no_check():
    with old_cluster(versions=KAFKA_4_4) as kafka:
        yield run_member(kafka, 2, max_poll_records=2)
        assert "kiel-record" not in stored_metadata(kafka)
        # A commit from before the brokers' upgrade
        kafka.group(GROUP).commit({("t", 0): (2, "committed by old kiel-record=2,1,00000000", -1)})
        assert (yield run_member(kafka, 1)) == [3]
        assert "kiel-record" not in stored_metadata(kafka) and checks(kafka) == []


@on_loop()
def test_tag_format_and_order():
    with old_cluster() as kafka:
        start_at_zero(kafka)
        yield run_member(kafka, 3, auto_offset_reset="latest")
        tags = stored_metadata(kafka).split()[3:]
        assert tags[0] == "kiel-record=3,2,c252057c" and tags[1].startswith("kiel-start=")
        assert fingerprints.read(stored_metadata(kafka), 3) == (2, 0xC252057C)


@on_loop()
def test_own_metadata_gets_no_tag():
    with old_cluster() as kafka:
        consumer = yield member_of(kafka, autocommit=False)
        yield gathered(consumer, "t", 3, start=None)
        yield consumer.commit_offsets({"t": {0: 3}}, metadata="mine")
        yield consumer.close()
        assert stored_metadata(kafka) == "mine"


@on_loop()
def test_fingerprint_is_omitted_first_if_the_metadata_is_too_large():
    with old_cluster() as kafka:
        start_at_zero(kafka)
        app = yield caught_up_member(kafka, auto_offset_reset="latest")
        limit = len(stored_metadata(kafka)) - 1

        def refuse_long_metadata(call):
            is_long = len(call.body.topics[0].partitions[0].committed_metadata) > limit
            return Error(code("OFFSET_METADATA_TOO_LARGE")) if is_long else None

        kafka.brokers[0].on("offset_commit", refuse_long_metadata)
        for offset in 4, 5:
            write(kafka, [offset])
            yield until(lambda offset=offset: committed(kafka) == {0: offset})
        yield app.stop()
        assert "kiel-start=" in stored_metadata(kafka) and "kiel-record" not in stored_metadata(kafka)


@on_loop()
def test_denied_topic_raises_and_is_checked_once_it_is_allowed(logbook):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka)
        kafka.brokers[0].on("fetch", Error(code("TOPIC_AUTHORIZATION_FAILED")))
        consumer = yield member_of(kafka)
        with pytest.raises(kiel.AuthorizationError):
            yield gathered(consumer, "t", 1, start=None)
        resume(kafka)
        assert (yield gathered(consumer, "t", 5, start=None)) == NEW
        yield consumer.close()
    expect_replay(logbook)


@on_loop()
def test_close_during_the_check_keeps_the_commit(logbook):
    with old_cluster() as kafka:
        yield run_member(kafka, 3)
        replace(kafka)
        kafka.brokers[0].on("fetch", [Late(1)])
        consumer = yield member_of(kafka)
        yield until(lambda: checks(kafka))
        yield consumer.close()
        assert (yield run_member(kafka, 5)) == NEW
    expect_replay(logbook)
