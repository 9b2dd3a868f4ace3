"""consume_until_closed() honours a subclass's overrides, and loses no record to them."""

import pytest
from tornado import concurrent, gen

import kiel
from tests.support.clients import GROUP, connected
from tests.support.loop import on_loop
from tests.support.loop_handlers import Handler, committed_offset, failing_at, shut_down, slow_from
from tests.support.waiting import until


class CommitsFirst(kiel.SingleConsumer):
    """Like kiel 0.9's GroupedConsumer, it stores the position before it returns the batch."""

    stored = None

    @gen.coroutine
    def consume(self, topic, start=None):
        values = yield super(CommitsFirst, self).consume(topic, self.BEGINNING)
        self.stored = self.offsets[topic][0]
        yield gen.sleep(0.01)
        raise gen.Return(values)


def member_with(cluster, change):
    class Subclass(kiel.ManagedConsumer):
        given_back = 0

        @gen.coroutine
        def consume(self, topic, start=None):
            raise gen.Return(change((yield super(Subclass, self).consume(topic))))

        def give_back(self, topic=None, handled=0):
            self.given_back += 1
            super(Subclass, self).give_back(topic, handled)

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
    logbook.expect("the handler failed for t[0]")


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
    errors = [IOError("the audit log is unavailable")]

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
