"""consume_until_closed() honours a subclass's overrides, and loses no record to them."""

import pytest
from tornado import concurrent, gen

import kiel
from tests.support.clients import GROUP, connected, member_of
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, failing_at, shut_down, slow_from
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import until


class CommitsFirst(kiel.SingleConsumer):
    """Like kiel 0.9's GroupedConsumer, it stores the position before it returns the batch."""

    stored = None

    @gen.coroutine
    def consume(self, topic, start=None):
        values = yield super().consume(topic, self.BEGINNING)
        self.stored = self.offsets[topic][0]
        yield gen.sleep(0.01)
        raise gen.Return(values)


def member_with(cluster, change):
    class Subclass(kiel.ManagedConsumer):
        given_back = 0

        @gen.coroutine
        def consume(self, topic, start=None):
            raise gen.Return(change((yield super().consume(topic))))

        def give_back(self, topic=None, handled=0):
            self.given_back += 1
            super().give_back(topic, handled)

    return connected(Subclass(cluster.brokers, GROUP, ["t"], auto_offset_reset="earliest"))


@pytest.mark.parametrize("stop, stored", [(shut_down, 501), (lambda consumer, loop: [consumer.close(), loop], 500)])
@pytest.mark.parametrize("records", [False, True])
@on_loop()
def test_subclass_that_commits_first_stores_the_unfinished_position(cluster, records, stop, stored):
    consumer = yield connected(CommitsFirst(cluster.brokers))
    handler = slow_from(500, 2)
    loop = kiel.consume_until_closed(consumer, "t", lambda each: handler(each.offset if records else each), records)
    yield handler.reaching(500)
    assert consumer.stored <= 500
    yield stop(consumer, loop)
    assert consumer.stored == stored


@on_loop()
def test_subclass_with_its_own_allocation_commits_before_its_next_long_poll(cluster):
    class Allocated(CommitsFirst):
        allocation = {"t": [0]}

    consumer = yield connected(Allocated(cluster.brokers, max_wait_time=20000))
    loop = kiel.consume_until_closed(consumer, "t", str)
    yield until(lambda: consumer.stored == 1000, 5)
    yield [consumer.close(), loop]


@on_loop()
def test_batch_that_is_being_committed_at_close_is_not_lost(cluster):
    consumer = yield connected(CommitsFirst(cluster.brokers))
    handler = Handler()
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield until(lambda: handler.calls and consumer.position("t", 0) > len(handler.calls) + 10, interval=0.001)
    yield [consumer.close(), loop]
    assert consumer.stored == len(handler.calls)


@on_loop()
def test_subclass_never_commits_past_a_failing_record(cluster, logbook):
    consumer = yield connected(CommitsFirst(cluster.brokers))
    handler = failing_at(500)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield until(lambda: handler.calls.count(500) == 3)
    assert consumer.stored == 500
    yield shut_down(consumer, loop)
    assert consumer.stored == 500
    logbook.expect("at offset 500")


@pytest.mark.parametrize("change, given_back", [(list, 2), (lambda values: values[::-1], 0)])
@on_loop()
def test_only_an_unchanged_batch_is_divided(cluster, logbook, change, given_back):
    consumer = yield member_with(cluster, change)
    handler = failing_at(500, times=2)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert sorted(handler.finished) == list(range(1000))
    assert consumer.given_back == given_back
    logbook.expect("the handler failed for " + ("t[0] at offset 500" if given_back else "a batch of"))


@on_loop()
def test_close_acknowledges_no_part_of_a_reordered_batch(cluster):
    consumer = yield member_with(cluster, lambda values: values[::-1])
    handler = Handler(lambda value: concurrent.Future() if value == 500 else None)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(500)
    yield [consumer.close(), loop]
    assert set(range((yield committed_offset(cluster)))) < set(handler.finished)


@on_loop()
def test_batch_of_a_failed_override_is_redelivered(cluster, logbook):
    errors = [OSError("the audit log is unavailable")]

    def audit(values):
        if 500 in values and errors:
            raise errors.pop()
        return values

    consumer = yield member_with(cluster, audit)
    handler = Handler()
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert handler.calls == list(range(1000))
    logbook.expect("the audit log is unavailable")


@on_loop()
def test_records_do_not_bypass_a_converting_override(cluster, logbook):
    consumer = yield member_with(cluster, lambda values: [str(each) for each in values])
    with pytest.raises(kiel.ConfigurationError):
        yield kiel.consume_until_closed(consumer, "t", str, records=True)
    yield consumer.close()
    assert not (yield committed_offset(cluster))
    logbook.expect("an override of consume_records()")


@pytest.mark.parametrize("batch", [False, True])
@on_loop()
def test_own_group_does_not_commit_its_first_batch_before_it_is_handled(cluster, batch):
    for handler in Handler(lambda _: concurrent.Future()), Handler():
        consumer = yield connected(OwnOffsetsConsumer(cluster.brokers, GROUP, auto_offset_reset="earliest"))
        consumer.assigned = {"t": [0]}
        loop = kiel.consume_until_closed(consumer, "t", handler, batch=batch)
        yield handler.reaching(list(range(1000)) if batch else 0)
        yield [consumer.close(), loop]
    assert handler.finished


@on_loop()
def test_own_group_commits_other_partitions_beside_a_failing_record(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 2)
    for partition in 0, 1:
        kiel_cluster.produce_many("t", list(range(partition, 1000, 2)), partition=partition)
    finished = []
    for handler, count in (failing_at(10), 505), (Handler(), 495):
        consumer = yield connected(OwnOffsetsConsumer(kiel_cluster.brokers, GROUP, auto_offset_reset="earliest"))
        consumer.assigned = {"t": [0, 1]}
        loop = kiel.consume_until_closed(consumer, "t", handler)
        yield until(lambda handler=handler, count=count: len(handler.finished) >= count, 5)
        yield shut_down(consumer, loop)
        finished += handler.finished
    assert sorted(finished) == list(range(1000))
    logbook.expect("t[0] at offset 5")


@on_loop()
def test_failing_give_back_loses_no_record(cluster, logbook):
    def give_back(topic, handled):
        raise OSError("the audit log is unavailable")

    consumer = yield member_with(cluster, list)
    consumer.give_back = give_back
    handler = failing_at(500, times=1)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert handler.finished == list(range(1000))
    logbook.expect("is unavailable")


@pytest.mark.parametrize("is_overridden", [False, True])
@on_loop()
def test_loop_acknowledges_only_its_own_topic(cluster, is_overridden):
    cluster.create_topic("u", 1)
    cluster.produce("u", 0)
    consumer = yield connected(kiel.ManagedConsumer(cluster.brokers, GROUP, ["t", "u"], auto_offset_reset="earliest"))
    if is_overridden:
        consumer.acknowledge = lambda topic=None: kiel.ManagedConsumer.acknowledge(consumer, topic)
    assert (yield consumer.consume("u", timeout_ms=30000)) == [0]
    loop = kiel.consume_until_closed(consumer, "t", str)
    yield cluster.caught_up(GROUP, "t")
    assert "u" not in consumer.acknowledged
    yield [consumer.close(), loop]


@on_loop()
def test_filtering_subclass_gets_full_batches(cluster, logbook):
    sizes = []

    def keep_few(values):
        sizes.append(len(values))
        return [each for each in values if each % 100 == 99]

    consumer = yield member_with(cluster, keep_few)
    handler = failing_at(899)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield until(lambda: handler.calls.count(899) == 3)
    yield [consumer.close(), loop]
    assert max(sizes) >= 250
    assert (yield committed_offset(cluster)) == 899
    logbook.expect("t[0] at offset 899")


@pytest.mark.parametrize("is_slow", [False, True])
@on_loop()
def test_deduplicated_batch_loses_no_record(cluster, logbook, is_slow):
    seen = set(range(0, 1000, 3))

    def deduplicate(values):
        new = [each for each in values if each not in seen]
        seen.update(values)
        return new

    consumer = yield member_with(cluster, deduplicate)
    handler = Handler(lambda value: gen.sleep(2) if value == 500 else None) if is_slow else failing_at(500, times=4)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert handler.finished == [each for each in range(1000) if each % 3]
    logbook.allow("t[0] at offset 500")


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize("incident", ["rejection", "error", "pause", "rebalance"])
@on_loop()
def test_deduplicating_override_drops_no_record_that_the_loop_gave_back(cluster, logbook, batch, incident):
    seen = set()
    calls = []
    finished = []

    def deduplicate(values):
        new = [each for each in values if each not in seen]
        seen.update(values)
        return new

    def handle(argument):
        values = argument if batch else [argument]
        calls.extend(values)
        if 500 in values and incident == "rejection":
            raise kiel.Reject("invalid")
        if 500 in values and not has_ended.done():
            raise OSError("the database is unavailable")
        finished.extend(values)

    has_ended = concurrent.Future()
    consumer = yield member_with(cluster, deduplicate)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
    yield until(lambda: 500 in calls)
    if incident == "pause":
        consumer.pause("t")
        yield gen.sleep(2)
        consumer.resume("t")
    elif incident == "rebalance":
        other = yield member_of(cluster)
        yield other.wait_until_ready()
        yield other.close()
    yield gen.sleep(3)
    has_ended.set_result(None)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    if incident == "rejection":
        assert cluster.values("dlq.g.t") == [500]
        finished.insert(500, 500)
    assert finished == list(range(1000))
    logbook.expect("dead-letter topic" if incident == "rejection" else "the database is unavailable")
    # Without `batch`, a rejection gives nothing back.
    if batch or incident != "rejection":
        assert len(logbook.expect("Subclass.consume() has omitted redelivered records")) == 1


@pytest.mark.parametrize("batch", [False, True])
@on_loop()
def test_override_that_replaces_duplicates_drops_no_record_that_the_loop_gave_back(cluster, logbook, batch):
    seen = set()
    errors = [OSError("the database is unavailable")]
    finished = []

    def blank_duplicates(values):
        result = [None if each in seen else each for each in values]
        seen.update(values)
        return result

    def handle(argument):
        values = argument if batch else [argument]
        if 500 in values and errors:
            raise errors.pop()
        finished.extend(each for each in values if each is not None)

    consumer = yield member_with(cluster, blank_duplicates)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
    yield cluster.caught_up(GROUP, "t")
    yield [consumer.close(), loop]
    assert finished == list(range(1000))
    logbook.expect("the database is unavailable")
    logbook.expect("Subclass.consume() has omitted redelivered records")


@on_loop()
def test_override_filters_a_retried_record_again_once_it_is_finished(cluster, logbook):
    omitted = set()
    consumer = yield member_with(cluster, lambda values: [each for each in values if each not in omitted])
    handler = failing_at(500, times=1)
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield cluster.caught_up(GROUP, "t")
    omitted.update(range(999))
    consumer.seek("t", 0, 0)
    yield until(lambda: handler.finished.count(999) == 2)
    yield [consumer.close(), loop]
    assert handler.finished == [*range(1000), 999]
    logbook.expect("t[0] at offset 500")


@pytest.mark.parametrize("convert", [str, lambda value: value])
@on_loop()
def test_omitted_records_do_not_delay_shutdown(cluster, convert):
    consumer = yield member_with(cluster, lambda values: [convert(each) for each in values if not 0 < each < 400])
    handler = Handler(lambda value: gen.sleep(0.05))
    loop = kiel.consume_until_closed(consumer, "t", handler)
    yield handler.reaching(convert(400))
    yield shut_down(consumer, loop, drain_ms=1200)
    assert (yield committed_offset(cluster)) == int(handler.calls[-1]) + 1
