"""A member skips a record only if it is failing there, and an operator confirms that while it does."""

import pytest
from tornado import gen
from tornado.concurrent import Future

import kiel
from kiel.coordination.skips import skip_channel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.clients import GROUP_OPTIONS, addresses_of, connected, consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.skip_operator import Operator
from tests.support.waiting import until

SKIPPED = "group g: skipped t[0] at offset 2, as requested"
OTHERS = [0, 1, 3, 4]


@pytest.fixture
def cluster():
    with EmbeddedCluster() as embedded:
        embedded.create_topic("t", 2)
        embedded.produce_many("t", range(5), partition=0)
        yield embedded


def refusing_two(error):
    def refuse(value):
        if int(value) == 2:
            raise error
        return int(value)

    return refuse


@gen.coroutine
def read_until_closed(consumer, values):
    try:
        while True:
            values.extend((yield consumer.consume("t")))
    except kiel.ClosedError:
        pass


@gen.coroutine
def held_member(cluster, values, error=None, **options):
    consumer = yield member_of(cluster, deserializer=refusing_two(error or ValueError("bad")), **options)
    read_until_closed(consumer, values)
    yield until(lambda: consumer.health()["held"])
    raise gen.Return(consumer)


@gen.coroutine
def committed(consumer, offset):
    yield until(lambda: consumer.health()["partitions"]["t"][0]["committed"] == offset)


def skip_connections(consumer):
    return [each for each in consumer.cluster.brokers if consumer.cluster.connected(each, skip_channel.LANE)]


@pytest.mark.parametrize("error", [ValueError("bad"), kiel.Retry("unavailable", after_ms=3600000)])
@on_loop(300)
def test_held_record_is_skipped_during_a_long_backoff(cluster, logbook, error):
    values = []
    consumer = yield held_member(cluster, values, error)
    yield until(lambda: consumer.health()["held"]["t"][0]["held_ms"] > 15000)
    client = yield consumer_of(cluster)
    began = clock.now()
    assert (yield Operator(client, 2).skip())
    assert clock.now() - began < 5
    yield committed(consumer, 5)
    assert values == OTHERS
    assert consumer.skipped == {"t": 1} and consumer.metrics()["skipped"] == {"t": 1}
    yield until(lambda: not skip_connections(consumer))
    yield [consumer.close(), client.close()]
    logbook.expect("is held")
    assert len(logbook.expect(SKIPPED)) == 1


@on_loop(120)
def test_only_a_confirmed_request_for_the_failing_record_skips(cluster, logbook):
    values = []
    consumer = yield held_member(cluster, values)
    client = yield consumer_of(cluster)
    for offset in 1, 3:
        assert (yield Operator(client, offset).request()) is None
    operator = Operator(client, 2)
    assert (yield operator.request()) is not None
    yield gen.sleep(10)
    assert not (yield operator.confirm("0" * 16))
    assert values == [0, 1] and not consumer.skipped
    yield [consumer.close(), client.close()]
    logbook.expect("is held")


@pytest.mark.parametrize("change", ["rewind", "restart"])
@on_loop(120)
def test_confirmation_applies_once(cluster, logbook, change):
    values = []
    consumer = yield held_member(cluster, values)
    client = yield consumer_of(cluster)
    operator = Operator(client, 2)
    token = yield operator.request()
    assert (yield operator.confirm(token))
    yield until(lambda: values == OTHERS)
    consumer.seek("t", 0, 0)
    yield until(lambda: values == OTHERS + [0, 1])
    if change == "restart":
        yield consumer.close()
        consumer = yield held_member(cluster, [])
    assert not (yield operator.confirm(token))
    assert consumer.position("t", 0) == 2
    yield [consumer.close(), client.close()]
    logbook.expect("is held")
    assert len(logbook.expect(SKIPPED)) == 1


@on_loop(120)
def test_skip_waits_for_the_unacknowledged_records_before_it(cluster, logbook):
    consumer = yield member_of(cluster, deserializer=refusing_two(ValueError("bad")))
    assert (yield consumer.consume("t")) == [0, 1]
    client = yield consumer_of(cluster)
    operator = Operator(client, 2)
    token = yield operator.request()
    assert not (yield operator.confirm(token))
    assert (yield consumer.committed("t"))[0] == 0
    consumer.acknowledge("t")
    assert (yield operator.reply("kiel-skip=skipped,")) == token
    yield committed(consumer, 3)
    yield [consumer.close(), client.close()]
    logbook.expect("is held")
    logbook.expect(SKIPPED)


@on_loop(120)
def test_healthy_member_opens_no_connection_even_after_a_brief_failure(cluster, logbook):
    errors = [ValueError("once")]
    values = []

    def handle(value):
        if errors:
            raise errors.pop()
        values.append(value)

    consumer = yield member_of(cluster)
    kiel.consume_until_closed(consumer, "t", handle)
    yield until(lambda: len(values) == 5)
    consumer.cluster.connection = lambda *key: values.append(key)
    yield gen.sleep(10)
    del consumer.cluster.connection
    assert len(values) == 5
    yield consumer.close()
    logbook.expect("the handler failed")


@pytest.mark.parametrize("error", [ValueError("bad"), kiel.Retry("later", after_ms=3600000)])
@on_loop(120)
def test_loop_skips_the_record_that_its_handler_fails_for(cluster, logbook, error):
    values = []
    refuse = refusing_two(error)
    consumer = yield member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", lambda value: values.append(refuse(value)))
    client = yield consumer_of(cluster)
    assert (yield Operator(client, 2).skip())
    yield committed(consumer, 5)
    assert values == OTHERS and consumer.skipped == {"t": 1}
    yield [consumer.close(), client.close()]
    yield loop
    logbook.expect("the handler failed")
    logbook.expect(SKIPPED)


@on_loop(120)
def test_batch_loop_skips_only_the_bad_record(cluster, logbook):
    values = []
    refuse = refusing_two(ValueError("bad"))
    consumer = yield member_of(cluster)
    kiel.consume_until_closed(consumer, "t", lambda batch: values.extend(list(map(refuse, batch))), batch=True)
    client = yield consumer_of(cluster)
    assert not (yield Operator(client, 3).skip())
    assert (yield Operator(client, 2).skip())
    yield committed(consumer, 5)
    assert values == OTHERS
    yield [consumer.close(), client.close()]
    logbook.expect("the handler failed")
    logbook.expect(SKIPPED)


@pytest.mark.parametrize("succeeds", [False, True])
@on_loop(120)
def test_running_attempt_is_skipped_only_if_it_fails(cluster, logbook, succeeds):
    values = []
    slow_attempt = Future()
    errors = [ValueError("bad")]

    @gen.coroutine
    def handle(value):
        if value == 2 and errors:
            raise errors.pop()
        if value == 2:
            yield slow_attempt
        values.append(value)

    consumer = yield member_of(cluster)
    kiel.consume_until_closed(consumer, "t", handle)
    client = yield consumer_of(cluster)
    assert not (yield Operator(client, 2).skip())
    if succeeds:
        slow_attempt.set_result(None)
    else:
        slow_attempt.set_exception(ValueError("bad"))
    yield committed(consumer, 5)
    assert (values, consumer.skipped["t"]) == (([0, 1, 2, 3, 4], 0) if succeeds else (OTHERS, 1))
    yield [consumer.close(), client.close()]
    logbook.expect("the handler failed")
    if not succeeds:
        logbook.expect(SKIPPED)


class Deduplicating(kiel.ManagedConsumer):
    """It never returns a value twice, and takes the odd ones for duplicates."""

    seen = frozenset(range(1, 100, 2))

    @gen.coroutine
    def consume(self, topic):
        values = yield super().consume(topic)
        new = [each for each in values if each not in self.seen]
        self.seen = self.seen.union(new)
        raise gen.Return(new)


@on_loop(120)
def test_skip_keeps_the_rest_of_a_batch_that_an_override_has_changed(cluster, logbook):
    values = []
    cluster.produce_many("t", range(5, 100), partition=0)

    def handle(value):
        if value == 90:
            raise ValueError("bad")
        values.append(value)

    consumer = yield connected(Deduplicating(addresses_of(cluster), "g", ["t"], **GROUP_OPTIONS))
    kiel.consume_until_closed(consumer, "t", handle)
    client = yield consumer_of(cluster)
    assert (yield Operator(client, 90).skip())
    yield committed(consumer, 100)
    assert values == [each for each in range(0, 100, 2) if each != 90]
    yield [consumer.close(), client.close()]
    logbook.expect("the handler failed for t[0] at offset 90")
    logbook.expect("skipped t[0] at offset 90")


@on_loop(120)
def test_member_without_permission_stays_quiet_until_it_is_granted(cluster, logbook):
    values = []
    consumer = yield held_member(cluster, values)
    cluster.push_errors("group_coordinator", ["GROUP_AUTHORIZATION_FAILED"] * 100)
    cluster.track_requests()
    yield gen.sleep(15)
    assert len(cluster.requests("group_coordinator")) == 2
    cluster.produce("t", 10, partition=1)
    yield until(lambda: values == [0, 1, 10])
    assert "refused" not in consumer.health()
    cluster.clear_errors("group_coordinator")
    client = yield consumer_of(cluster)
    assert (yield Operator(client, 2).skip())
    yield [consumer.close(), client.close()]
    logbook.expect("is held")
    logbook.expect(SKIPPED)


@on_loop(120)
def test_close_does_not_wait_for_the_coordinator_of_the_requests(logbook):
    with EmbeddedCluster(brokers=2) as cluster:
        cluster.create_topic("t")
        cluster.set_leader("t", 0, 1)
        cluster.produce_many("t", range(5))
        cluster.set_coordinator("group", "g", 1)
        cluster.set_coordinator("group", "g.kiel-skip", 2)
        consumer = yield held_member(cluster, [])
        yield until(lambda: skip_connections(consumer) == [2])
        cluster.set_rtt(2, 60000)
        yield until(lambda: consumer.cluster.connected(2, skip_channel.LANE).pending)
        began = clock.now()
        yield consumer.close()
        assert clock.now() - began < 1
    logbook.expect("is held")
