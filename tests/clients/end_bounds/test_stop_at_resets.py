"""A range whose retained records were skipped by an out-of-range reset does not report success."""

import pytest
from tornado import gen

import kiel
from tests.support import ranges
from tests.support.loop import on_loop
from tests.support.ranges import drain, every_consumer
from tests.support.waiting import until

connect = ranges.connect


@pytest.fixture(autouse=True)
def reset_is_logged(logbook):
    yield
    logbook.expect("is out of range")


@gen.coroutine
def at_expired_offset(cluster, connect, log_start=2, policy="latest"):
    """Return a consumer at offset 0 of partition 0, which has the offsets from `log_start` to 5."""
    cluster.produce_many("parts", range(6), partition=0)
    cluster.delete_records("parts", 0, log_start)
    consumer = yield connect(auto_offset_reset=policy)
    yield consumer.seek_to_end("parts")
    consumer.seek("parts", 0, 0)
    raise gen.Return(consumer)


@gen.coroutine
def after_reset(cluster, connect):
    consumer = yield at_expired_offset(cluster, connect)
    yield until(lambda: consumer.position("parts", 0) == 6)
    raise gen.Return(consumer)


@every_consumer
@on_loop()
def test_range_fails_and_can_be_read_after_a_seek(cluster, connect):
    consumer = yield at_expired_offset(cluster, connect)
    with pytest.raises(kiel.NoOffsetsError, match=r"topic parts.*\{0: 2\}"):
        yield drain(consumer)
    consumer.seek("parts", 0, 2)
    assert (yield drain(consumer)) == [2, 3, 4, 5]
    yield consumer.close()


@on_loop()
def test_earlier_reset_fails_only_the_windows_that_it_has_cut(cluster, connect):
    consumer = yield after_reset(cluster, connect)
    assert (yield drain(consumer, consumer.stop_at("parts", {0: 2}))) == []
    for first in 2, 4:
        with pytest.raises(kiel.NoOffsetsError, match=r"\{0: %d\}" % first):
            yield drain(consumer, consumer.stop_at("parts", {0: first + 2}))
    assert (yield drain(consumer)) == []
    yield consumer.close()


@on_loop()
def test_rebalance_does_not_hide_the_reset(cluster, connect):
    consumer = yield after_reset(cluster, connect)
    draining = drain(consumer, consumer.stop_at("parts", {0: 7}))
    other = yield connect()
    yield until(lambda: other.allocation["parts"])
    yield other.close()
    cluster.produce("parts", 6, partition=0)
    with pytest.raises(kiel.NoOffsetsError):
        yield draining
    yield consumer.close()


@pytest.mark.parametrize("log_start, policy, expected", [(6, "latest", []), (4, "earliest", [4, 5])])
@on_loop()
def test_reset_that_skips_no_retained_record_succeeds(cluster, connect, log_start, policy, expected):
    consumer = yield at_expired_offset(cluster, connect, log_start, policy)
    assert (yield drain(consumer)) == expected
    yield consumer.close()


@pytest.mark.parametrize("method, args, expected", [("seek", (0, 5), [5]), ("seek_to_end", (), [])])
@on_loop()
def test_seek_replaces_the_reset(cluster, connect, method, args, expected):
    consumer = yield after_reset(cluster, connect)
    done = consumer.stop_at("parts")
    getattr(consumer, method)("parts", *args)
    assert (yield drain(consumer, done)) == expected
    yield consumer.close()


@on_loop()
def test_reset_before_an_earlier_batch_is_outside_the_range(cluster, connect):
    consumer = yield after_reset(cluster, connect)
    cluster.produce("parts", 6, partition=0)
    yield until(lambda: consumer.consume("parts"))
    assert (yield drain(consumer)) == []
    yield consumer.close()


@on_loop()
def test_seek_beyond_the_end_skips_nothing_of_the_range(cluster, connect):
    consumer = yield at_expired_offset(cluster, connect)
    consumer.seek("parts", 0, 10**9)
    assert (yield drain(consumer)) == []
    yield consumer.close()


@pytest.mark.parametrize("connect", ["single"], indirect=True)
@on_loop()
def test_range_succeeds_after_the_topic_is_restarted(cluster, connect):
    consumer = yield at_expired_offset(cluster, connect)
    while consumer.position("parts", 0) != 6:
        yield consumer.consume("parts")
    yield consumer.determine_offsets("parts", consumer.BEGINNING)
    assert (yield drain(consumer)) == [2, 3, 4, 5]
    yield consumer.close()


@on_loop()
def test_reset_of_a_quiet_partition_in_an_unbounded_read_is_outside_the_range(cluster, connect):
    consumer = yield after_reset(cluster, connect)
    assert (yield consumer.consume("parts")) == []
    assert (yield drain(consumer)) == []
    yield consumer.close()
