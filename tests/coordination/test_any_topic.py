"""consume_records() without a topic, on a consumer that the tests play."""
import pytest
import six
from tornado import gen, ioloop

from kiel import futures
from kiel.consuming.handover import Handover
from kiel.coordination.any_topic import AnyTopic
from kiel.exc import ClosedError, KielError, UsageError
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

cancelling = pytest.mark.skipif(six.PY2, reason="only asyncio cancels a Future")


class Consumer(object):
    """``news`` are the topics that have something; ``batches`` the calls for one, [(topic, max_records, Future)].

    It plays all of its Group, too.
    """

    closing = False
    max_wait_time = 200

    def __init__(self, topics):
        self.client = self.tasks = self.assignment = self.fetcher = self.bells = self.polling = self
        self.loop, self.calls_for_any = ioloop.IOLoop.current(), 0
        self.topics, self.refused = sorted(topics), {}
        self.news, self.told, self.told_by_looking, self.refusal = set(), None, None, None
        self.batches, self.acknowledged, self.spawned = [], [], []
        self.times_looked = self.times_ended = 0
        self.changed = futures.Bell()
        self.any = AnyTopic(self, self.consume_one)

    def spawn(self, task):
        self.spawned.append(task)

    def topics_with_news(self):
        return [topic for topic in self.topics if topic in self.news]

    def refusals(self):
        return self.refused

    def raise_told(self):
        if self.told is not None:
            error, self.told = self.told, None
            raise error

    def looks(self, topic, takes):
        assert (topic, takes) == (None, False)
        self.times_looked += 1
        self.told, self.told_by_looking = self.told_by_looking, None

    def ended(self, topic):
        assert topic is None and not self.calls_for_any
        self.times_ended += 1

    def wait(self, topic, seconds):
        assert topic is None
        return self.changed.wait(seconds)

    def ring(self, topic):
        assert topic is None
        self.changed.ring()

    def acknowledge(self, topic):
        self.acknowledged.append(topic)

    def consume_one(self, topic, max_records):
        if self.refusal is not None:
            raise self.refusal
        batch = Handover()
        batch.give_back = object()
        self.batches.append((topic, max_records, batch))
        return batch

    def happens(self, topic):
        self.news.add(topic)
        self.changed.ring()

    @gen.coroutine
    def given(self, *values):
        """Ask, and have it answered so; gives the topic."""
        asked = self.any.ask(None)
        yield until(lambda: self.batches)
        topic, _, batch = self.batches.pop()
        batch.set_result(list(values))
        assert (yield asked) == list(values)
        raise gen.Return(topic)

    def check_quiet(self):
        """Nothing is under way."""
        assert not self.calls_for_any and all(task.done() and not task.exception() for task in self.spawned)


@on_loop()
def test_the_batch_of_a_topic_that_has_one():
    consumer = Consumer(["a", "b"])
    consumer.news = {"b"}
    asked = consumer.any.ask(7)
    yield until(lambda: consumer.batches)
    ((topic, max_records, batch),) = consumer.batches
    assert (topic, max_records) == ("b", 7)
    assert not asked.done() and consumer.times_looked == 0
    batch.set_result(["x"])
    assert (yield asked) == ["x"]
    consumer.check_quiet()


@on_loop()
def test_what_was_given_is_acknowledged_by_the_next_call():
    consumer = Consumer(["a", "b"])
    consumer.news = {"a"}
    assert (yield consumer.given("x")) == "a"
    assert consumer.acknowledged == []
    consumer.news = {"b"}
    assert (yield consumer.given("y")) == "b"
    assert consumer.acknowledged == ["a"]
    consumer.news = set()
    assert (yield consumer.any.ask(None)) == []
    assert consumer.acknowledged == ["a", "b"]
    assert (yield consumer.any.ask(None)) == []
    assert consumer.acknowledged == ["a", "b"]


@on_loop()
def test_topics_have_their_turns():
    consumer = Consumer(["a", "b", "c"])
    consumer.news = {"a", "b", "c"}
    topics = []
    for _ in range(6):
        topics.append((yield consumer.given("x")))
    assert sorted(topics[:3]) == ["a", "b", "c"] and topics[3:] == topics[:3]


@on_loop()
def test_nothing_in_time():
    consumer = Consumer(["a"])
    began = consumer.loop.time()
    asked = consumer.any.ask(None)
    yield gen.moment
    assert consumer.calls_for_any
    assert (yield asked) == []
    assert 0.19 < consumer.loop.time() - began < 1
    # It looked, waited, and looked once more.
    assert consumer.times_looked == 2 and consumer.times_ended == 1 and consumer.batches == []
    consumer.check_quiet()


@on_loop()
def test_without_any_partition_it_waits_as_long():
    consumer = Consumer([])
    began = consumer.loop.time()
    assert (yield consumer.any.ask(None)) == []
    assert consumer.loop.time() - began > 0.19


@on_loop()
def test_what_comes_while_it_waits():
    consumer = Consumer(["a", "b"])
    consumer.max_wait_time = 20000
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.times_looked == 1)
    consumer.happens("b")
    yield until(lambda: consumer.batches, 1)
    consumer.batches[0][2].set_result(["x"])
    assert (yield asked) == ["x"] and consumer.times_ended == 1


@on_loop()
def test_one_call_at_a_time():
    consumer = Consumer(["a"])
    asked = consumer.any.ask(None)
    with pytest.raises(UsageError, match="in progress"):
        consumer.any.ask(None)
    assert (yield asked) == []
    assert (yield consumer.any.ask(None)) == []


@on_loop()
def test_what_the_group_has_to_tell():
    consumer = Consumer(["a"])
    consumer.news, consumer.told = {"a"}, KielError("told")
    error = yield failure(consumer.any.ask(None))
    assert str(error) == "told" and consumer.batches == [] and consumer.times_ended == 1
    assert (yield consumer.given("x")) == "a"
    consumer.check_quiet()


@on_loop()
def test_what_the_group_has_to_tell_when_it_hears_that_the_application_is_here():
    consumer = Consumer(["a"])
    consumer.max_wait_time = 20000
    consumer.told_by_looking = KielError("told")
    asked = consumer.any.ask(None)
    yield until(asked.done, 1)
    error = yield failure(asked)
    assert str(error) == "told" and consumer.times_ended == 1


@on_loop()
def test_a_consumer_that_closes_while_it_waits():
    consumer = Consumer(["a"])
    consumer.max_wait_time = 20000
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.times_looked == 1)
    consumer.closing = True
    consumer.changed.ring()
    error = yield failure(asked)
    assert isinstance(error, ClosedError) and "this Consumer is closed" in str(error)
    consumer.check_quiet()


@on_loop()
def test_a_call_for_the_topic_that_is_refused_or_fails():
    consumer = Consumer(["a"])
    consumer.news, consumer.refusal = {"a"}, UsageError("refused")
    error = yield failure(consumer.any.ask(None))
    assert error is consumer.refusal
    consumer.refusal = None
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.batches)
    consumer.batches[0][2].set_exception(KielError("failed"))
    assert str((yield failure(asked))) == "failed"
    # The first gave nothing: there was nothing to acknowledge.
    assert consumer.acknowledged == []
    consumer.check_quiet()


@cancelling
@on_loop()
def test_cancelled_while_it_looks():
    consumer = Consumer(["a"])
    consumer.max_wait_time = 20000
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.times_looked == 1)
    asked.cancel()
    yield until(lambda: not consumer.calls_for_any, 1)
    consumer.happens("a")
    yield gen.sleep(0.02)
    assert consumer.batches == [] and consumer.times_ended == 1
    consumer.check_quiet()
    assert (yield consumer.given("x")) == "a"


@cancelling
@on_loop()
def test_cancelled_when_something_was_found():
    consumer = Consumer(["a"])
    consumer.max_wait_time = 20000
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.times_looked == 1)
    consumer.happens("a")
    asked.cancel()
    yield until(lambda: all(task.done() for task in consumer.spawned), 1)
    assert consumer.batches == []
    consumer.check_quiet()


@cancelling
@on_loop()
def test_cancelled_while_the_topics_call_is_under_way():
    consumer = Consumer(["a"])
    consumer.news = {"a"}
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.batches)
    asked.cancel()
    yield until(lambda: consumer.batches[0][2].cancelled(), 1)
    consumer.check_quiet()


@cancelling
@on_loop()
def test_cancelled_when_the_batch_is_there_already():
    consumer = Consumer(["a"])
    consumer.news = {"a"}
    asked = consumer.any.ask(None)
    yield until(lambda: consumer.batches)
    batch, given_back = consumer.batches[0][2], []
    batch.give_back = lambda: given_back.append(True)
    batch.set_result(["x"])
    asked.cancel()
    yield until(lambda: given_back, 1)
    assert not batch.cancelled()
    consumer.check_quiet()


@on_loop()
def test_what_is_refused_is_told_before_a_batch_at_first_and_then_once_a_second():
    consumer, error = Consumer(["a"]), KielError("refused")
    consumer.refused = {"secret": error}
    consumer.happens("a")
    assert (yield failure(consumer.any.ask(None))) is error
    assert (yield consumer.given(1)) == "a"
    consumer.news.clear()
    assert (yield consumer.any.ask(None)) == []
    yield gen.sleep(1)
    consumer.happens("a")
    assert (yield consumer.given(2)) == "a"
    consumer.news.clear()
    assert (yield failure(consumer.any.ask(None))) is error
    consumer.refused = {}
    assert (yield consumer.any.ask(None)) == []
    consumer.refused = {"secret": error}
    assert (yield failure(consumer.any.ask(None))) is error
