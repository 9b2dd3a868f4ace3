"""seek_to_beginning(), seek_to_end(), seek_to_time() and beginning_offsets()."""

import datetime

import pytest
from tornado import gen

import kiel
from tests.support import ranges
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.ranges import drain, every_consumer, every_group, hours, produce_ages, single, two_members
from tests.support.waiting import until

connect = ranges.connect


@pytest.fixture(autouse=True)
def records(cluster):
    produce_ages(cluster, 0, 9, 5, 1)
    produce_ages(cluster, 1, 8, 7)


def delay_lookups(cluster):
    cluster.push_errors("offset", ["OFFSET_NOT_AVAILABLE"] * 1000)


@every_consumer
@on_loop()
def test_seeks_reach_both_ends_of_a_trimmed_log_and_a_time(cluster, connect):
    cluster.delete_records("parts", 0, 1)
    consumer = yield connect(auto_offset_reset="latest")
    yield consumer.seek_to_beginning("parts")
    assert consumer.offsets["parts"] == (yield consumer.beginning_offsets("parts")) == {0: 1, 1: 0}
    assert (yield drain(consumer)) == [1, 5, 7, 8]
    # Partition 1 has no record that late.
    yield consumer.seek_to_time("parts", hours(2))
    assert consumer.offsets["parts"] == {0: 2, 1: 2}
    yield consumer.seek_to_time("parts", datetime.datetime(2001, 1, 1))
    yield consumer.seek_to_end("parts", [0])
    assert (yield drain(consumer)) == [7, 8]
    yield consumer.close()


@every_consumer
@on_loop()
def test_seek_that_is_not_awaited_holds_back_the_old_position(connect):
    consumer = yield connect()
    consumer.seek_to_time("parts", hours(6))
    assert (yield until(lambda: consumer.consume("parts", max_records=1))) == [5]
    consumer.seek_to_beginning("parts", [0])
    assert (yield until(lambda: consumer.consume("parts"))) == [9, 5, 1]
    yield consumer.close()


@every_group
@pytest.mark.parametrize("is_awaited", [True, False])
@on_loop()
def test_seek_in_post_rebalance_callback(connect, is_awaited):
    def on_assignment(consumer, old, new):
        seek = consumer.seek_to_time("parts", hours(6), [number for topic, number in new - old if topic == "parts"])
        return seek if is_awaited else None

    consumer = yield connect(post_rebalance_callback=on_assignment)
    assert (yield drain(consumer)) == [1, 5]
    yield consumer.close()


@on_loop()
def test_seek_before_the_assignment_overrides_restored_offsets(connect):
    consumer = yield connect(post_rebalance_callback=lambda consumer, old, new: dict.fromkeys(new, 2))
    yield consumer.seek_to_beginning("parts", [1])
    assert (yield drain(consumer)) == [1, 7, 8]
    yield consumer.close()


@on_loop()
def test_seek_supplies_the_position_that_a_group_lacks(connect):
    consumer = yield connect(auto_offset_reset="none")
    yield consumer.seek_to_time("parts", hours(2))
    assert (yield drain(consumer)) == [1]
    yield consumer.close()


@on_loop()
def test_member_moves_only_its_own_partitions(connect):
    first, second = yield two_members(connect)
    yield first.seek_to_end("parts", [0, 1])
    assert (yield [drain(first), drain(second)]) == [[], [7, 8]]
    yield [first.close(), second.close()]


@on_loop()
def test_seek_without_partitions_warns_and_is_not_kept(connect, logbook):
    first, second = yield two_members(connect)
    yield first.seek_to_end("parts", [1])
    yield second.close()
    yield until(lambda: first.allocation["parts"] == [0, 1])
    assert (yield drain(first)) == [1, 5, 7, 8, 9]
    yield first.close()
    logbook.expect("the seek in topic parts moved nothing")


@on_loop()
def test_seek_without_partitions_in_a_callback_does_not_warn(connect):
    @gen.coroutine
    def on_assignment(consumer, old, new):
        yield gen.moment
        yield consumer.seek_to_end("parts", [1])

    first, second = yield two_members(connect, post_rebalance_callback=on_assignment)
    assert (yield [drain(first), drain(second)]) == [[1, 5, 9], []]
    yield [first.close(), second.close()]


@pytest.mark.parametrize("is_looked_up", [True, False])
@on_loop()
def test_concurrent_seeks_in_two_topics_both_apply(cluster, is_looked_up):
    cluster.produce_many("events", range(4))
    consumer = kiel.ManagedConsumer(cluster.brokers, "g", ["parts", "events"], auto_offset_reset="earliest")
    yield consumer.connect()
    yield consumer.wait_until_ready()
    # This lookup takes two requests, so it ends last.
    slow = consumer.seek_to_time("parts", hours(0))
    if is_looked_up:
        yield consumer.seek_to_end("events")
    else:
        consumer.seek("events", 0, 4)
    yield slow
    assert consumer.offsets == {"parts": {0: 3, 1: 2}, "events": {0: 4}}
    yield consumer.close()


@on_loop()
def test_last_seek_wins(cluster, connect):
    consumer = yield connect()
    yield consumer.wait_until_ready()
    # The first lookup takes two requests, so it ends last.
    seeks = [consumer.seek_to_time("parts", hours(0)), consumer.seek_to_beginning("parts")]
    consumer.seek("parts", 1, 1)
    yield seeks
    assert consumer.offsets["parts"] == {0: 0, 1: 1}
    yield consumer.close()


@on_loop()
def test_partition_that_is_revoked_during_the_lookup_is_left_alone(cluster, connect, logbook):
    first = yield connect()
    yield first.wait_until_ready()
    delay_lookups(cluster)
    seek = first.seek_to_end("parts")
    second = yield connect()
    yield until(lambda: second.allocation["parts"] and len(first.allocation["parts"]) == 1)
    cluster.clear_errors("offset")
    yield seek
    assert sorted((yield [drain(first), drain(second)])) == [[1, 5, 9], [7, 8]]
    yield [first.close(), second.close()]
    logbook.expect("did not move parts[0, 1]")
    logbook.allow("OFFSET_NOT_AVAILABLE")


@on_loop()
def test_seek_during_a_batch_does_not_wait_for_a_rebalance(connect):
    first = yield connect()
    yield until(lambda: first.consume("parts"))
    second = yield connect()
    yield gen.sleep(4)  # A heartbeat reports the rebalance.
    yield first.seek_to_beginning("parts")
    assert first.offsets["parts"] == {0: 0, 1: 0}
    yield [first.close(), second.close()]


@on_loop()
def test_aborted_transaction_does_not_undo_a_pending_seek(cluster, connect):
    consumer = yield connect(autocommit=False, isolation_level="read_committed")
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="id"))
    transaction = yield producer.transaction(consumer).begin()
    yield until(lambda: consumer.consume("parts"))
    delay_lookups(cluster)
    seek = consumer.seek_to_end("parts")
    yield transaction.abort()
    cluster.clear_errors("offset")
    yield seek
    assert consumer.offsets["parts"] == {0: 3, 1: 2}
    yield [consumer.close(), producer.close()]


@on_loop()
def test_cancelled_seek_skips_nothing(connect):
    consumer = yield connect()
    assert consumer.seek_to_end("parts").cancel()
    assert (yield drain(consumer)) == [1, 5, 7, 8, 9]
    yield consumer.close()


@every_consumer
@on_loop()
def test_seek_in_a_missing_topic_raises(cluster, connect, logbook):
    cluster.delete_topic("parts")
    consumer = yield connect()
    with pytest.raises(kiel.UnknownTopicError, match="parts"):
        yield consumer.seek_to_end("parts")
    yield consumer.close()
    logbook.allow("parts")


@on_loop()
def test_failed_lookup_skips_nothing(cluster, connect):
    consumer = yield connect(api_timeout_ms=1000)
    yield consumer.wait_until_ready()
    delay_lookups(cluster)
    with pytest.raises(kiel.DeadlineError):
        yield consumer.seek_to_end("parts")
    cluster.clear_errors("offset")
    assert (yield drain(consumer)) == [1, 5, 7, 8, 9]
    yield consumer.close()


@single
@on_loop()
def test_seek_covers_only_a_manual_assignment(connect):
    consumer = yield connect(partitions={"parts": [1]})
    yield consumer.seek_to_beginning("parts")
    assert (yield drain(consumer)) == [7, 8]
    with pytest.raises(kiel.UsageError, match="partitions="):
        consumer.seek_to_end("events")
    yield consumer.close()


@every_consumer
@on_loop()
def test_invalid_seeks_say_what_to_do(connect):
    consumer = yield connect()
    with pytest.raises(kiel.ConfigurationError, match="datetime or a timedelta"):
        consumer.seek_to_time("parts", 1700000000000)
    with pytest.raises(kiel.ConfigurationError, match="seek_to_end.*wait_until_ready"):
        consumer.seek("parts", 0, -1)
    with pytest.raises(kiel.ConfigurationError, match="seek_to_time"):
        consumer.seek("parts", 0, hours(1))
    with pytest.raises(kiel.UsageError, match=r"partitions \[7\]"):
        yield consumer.seek_to_end("parts", [7])
    yield consumer.close()


@on_loop()
def test_seek_to_an_offset_before_the_assignment_names_wait_until_ready(cluster):
    consumer = yield connected(kiel.ManagedConsumer(cluster.brokers, "g", ["parts"]))
    with pytest.raises(kiel.UsageError, match="wait_until_ready"):
        consumer.seek("parts", 0, 0)
    yield consumer.close()


@on_loop()
def test_lookups_reject_arguments_of_the_wrong_shape(connect):
    consumer = yield connect()
    for times in "parts", {"parts": 5}, {("parts", 0): 5}, {"parts": {"0": 5}}:
        with pytest.raises(kiel.ConfigurationError, match="partition"):
            yield consumer.offsets_for_times(times)
    yield consumer.close()


@on_loop()
def test_lag_and_paused_are_empty_for_a_blank_topic(connect):
    consumer = yield connect()
    assert consumer.lag("") == {}
    assert consumer.paused("") == []
    yield consumer.close()
