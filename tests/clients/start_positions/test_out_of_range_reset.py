"""out_of_range_reset applies to an invalid offset, and auto_offset_reset to a missing one."""

import pytest
from tornado import gen

import kiel
from tests.support import ranges
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler
from tests.support.ranges import drain, every_consumer, every_group
from tests.support.waiting import failure, until

connect = ranges.connect

ADVICE = 'Set out_of_range_reset="nearest" instead of "latest"'
EXPIRED = "1 offsets expired between the old position and the log start"


@gen.coroutine
def expire_committed_offset(cluster, connect):
    """The group has committed offset 1 of partition 0, which retains the offsets 2 to 5."""
    cluster.produce("parts", 0, partition=0)
    consumer = yield connect(auto_offset_reset="earliest")
    yield drain(consumer)
    yield consumer.close()
    cluster.produce_many("parts", range(1, 6), partition=0)
    cluster.delete_records("parts", 0, 2)


@every_group
@pytest.mark.parametrize("policy", ["nearest", "earliest"])
@pytest.mark.parametrize("auto_offset_reset", ["latest", "none"])
@on_loop()
def test_reset_delivers_the_retained_records(cluster, connect, logbook, auto_offset_reset, policy):
    cluster.produce("parts", -1, partition=1)
    yield expire_committed_offset(cluster, connect)
    consumer = yield connect(auto_offset_reset=auto_offset_reset, out_of_range_reset=policy)
    assert (yield drain(consumer)) == [2, 3, 4, 5]
    assert consumer.metrics()["expired"] == {"parts": 1}
    yield consumer.close()
    (warning,) = logbook.expect('skips 0 retained records (out_of_range_reset is "%s"). %s' % (policy, EXPIRED))
    assert "Set out_of_range_reset" not in warning


@every_group
@pytest.mark.parametrize("policy", ["nearest", "earliest"])
@on_loop()
def test_new_group_still_starts_at_auto_offset_reset(cluster, connect, policy):
    cluster.produce("parts", "old", partition=0)
    consumer = yield connect(auto_offset_reset="latest", out_of_range_reset=policy)
    yield consumer.wait_until_ready()
    cluster.produce("parts", "new", partition=0)
    assert (yield drain(consumer)) == ["new"]
    yield consumer.close()


@pytest.mark.parametrize("name", ["auto_offset_reset", "out_of_range_reset"])
@on_loop()
def test_warning_of_skipped_records_names_the_setting_and_recommends_nearest(cluster, connect, logbook, name):
    yield expire_committed_offset(cluster, connect)
    consumer = yield connect(**{name: "latest"})
    yield until(lambda: consumer.allocation["parts"] and consumer.position("parts", 0) == 6)
    assert consumer.metrics()["expired"] == {"parts": 1}
    yield consumer.close()
    logbook.expect('skips 4 retained records (%s is "latest"). %s. %s' % (name, EXPIRED, ADVICE))


@every_consumer
@pytest.mark.parametrize("name", ["auto_offset_reset", "out_of_range_reset"])
@on_loop()
def test_none_fails_a_loop_and_names_the_setting(cluster, connect, logbook, name):
    cluster.produce_many("parts", range(6), partition=0)
    cluster.delete_records("parts", 0, 2)
    consumer = yield connect(**{name: "none"})
    yield consumer.seek_to_end("parts")
    consumer.seek("parts", 0, 0)
    error = yield failure(kiel.consume_until_closed(consumer, "parts", str))
    assert isinstance(error, kiel.NoOffsetsError)
    assert 'offset 0 is out of range, and %s is "none"' % name in str(error)
    yield consumer.close()
    logbook.expect("has stopped")


@on_loop()
def test_none_lets_a_loop_retry_an_override_without_offsets_yet(cluster, logbook):
    errors = [kiel.NoOffsetsError("not yet")]

    class Subclass(kiel.SingleConsumer):
        @gen.coroutine
        def determine_offsets(self, topic, start=None):
            if errors:
                raise errors.pop()
            yield super().determine_offsets(topic, self.BEGINNING)

    cluster.produce("parts", 0, partition=0)
    consumer = Subclass(cluster.brokers, out_of_range_reset="none")
    yield consumer.connect()
    handler = Handler()
    loop = kiel.consume_until_closed(consumer, "parts", handler)
    yield until(lambda: handler.finished or loop.done())
    yield [consumer.close(), loop]
    assert handler.finished == [0]
    logbook.expect("not yet")


@on_loop()
def test_rebalance_does_not_repeat_an_uncommitted_reset_to_latest(cluster, connect, logbook):
    yield expire_committed_offset(cluster, connect)
    consumer = yield connect(auto_offset_reset="earliest", out_of_range_reset="latest", autocommit=False)
    yield until(lambda: consumer.allocation["parts"] and consumer.position("parts", 0) == 6)
    consumer.pause("parts")
    cluster.produce("parts", 6, partition=0)
    consumer.subscribe(["parts", "events"])
    yield consumer.wait_until_ready()
    consumer.resume("parts")
    assert (yield until(lambda: consumer.consume("parts"), 10)) == [6]
    yield consumer.close()
    assert len(logbook.expect("is out of range")) == 1


@pytest.mark.parametrize("value", ["", "smallest", 0, False])
def test_invalid_value_is_refused(value):
    with pytest.raises(
        kiel.ConfigurationError, match="out_of_range_reset must be one of .*'latest', 'nearest', 'none'"
    ):
        kiel.GroupedConsumer("localhost", "g", "localhost", out_of_range_reset=value)


def test_auto_offset_reset_refuses_nearest():
    with pytest.raises(kiel.ConfigurationError, match="auto_offset_reset must be one of 'earliest', 'latest', 'none'"):
        kiel.GroupedConsumer("localhost", "g", "localhost", auto_offset_reset="nearest")
