"""``consume_records()`` without a topic: the next batch of whichever topic has one."""
from tornado import gen

from kiel import clock, futures
from kiel.consuming.handover import Handover
from kiel.consuming.wait_policy import WaitPolicy
from kiel.exc import ClosedError, UsageError

# While a topic is refused, and there is nothing else to hand out, that is told so often.
TELL_AGAIN_SECONDS = 1.0


class AnyTopic(object):
    """One call at a time; what it gave is acknowledged by the next one.

    :param group: the consumer's Group
    :param consume: (topic, most records) -> a Future of its next Records
    :param awaits: for the first call, as WaitPolicy has it
    """

    def __init__(self, group, consume, awaits=None):
        self._group, self._consumer, self._assignment, self._awaits = group, group.client, group.assignment, awaits
        self._consume = consume
        self._last = None  # the topic of the batch that was given last
        self._turn = 0
        self._under_way = None
        self._refusals_told = {}  # {topic that is refused: when that was told last}

    def ask(self, max_records):
        if self._under_way is not None and not self._under_way.done():
            raise UsageError("a consume_records() without a topic is already in progress; await or cancel it first")
        asked = self._under_way = Handover()
        # If it was cancelled, it has to see that.
        asked.add_done_callback(lambda _: self._assignment.fetcher.bells.ring(None))
        self._start(asked, max_records, WaitPolicy(self._consumer.max_wait_time, self._awaits))
        return asked

    def _start(self, asked, max_records, patience):
        if self._last is not None:
            self._consumer.acknowledge(self._last)
            self._last = None
        self._group.tasks.spawn(self._answer(asked, max_records, patience))

    @gen.coroutine
    def _answer(self, asked, max_records, patience):
        try:
            topic = yield self._find(asked, patience)
        except Exception as error:
            # Not only a KielError: what a callback has raised is told too.
            if not asked.done():
                asked.set_exception(error)
            return
        if asked.done():
            return
        self._awaits = None
        if topic is None:
            asked.set_result([])
            return
        self._assignment.topic_for_any = topic
        try:
            batch = self._consume(topic, max_records)
        except Exception as error:
            self._assignment.topic_for_any = None
            asked.set_exception(error)
            return
        self._last = topic
        asked.give_back = asked.on_cancel = lambda: self._withdraw(batch)
        batch.add_done_callback(lambda _: batch.cancelled() or self._pass_on(batch, asked, max_records, patience))

    def _pass_on(self, batch, asked, max_records, patience):
        error = batch.exception()
        if asked.done():
            return
        self._assignment.topic_for_any = None
        if error is None and not batch.result() and patience.remaining() > 0:
            # The topic's partition is held; other topics may have records.
            asked.give_back = asked.on_cancel = None
            self._start(asked, max_records, patience)
        else:
            futures.pass_on(batch, asked)

    def _withdraw(self, batch):
        """The call delivered nothing, so the next one must not acknowledge its topic."""
        self._last = self._assignment.topic_for_any = None
        batch.withdraw()

    @gen.coroutine
    def _find(self, asked, patience):
        """A topic that has something to hand out or to tell, each time beginning with another one; or None."""
        consumer, group = self._consumer, self._group
        self._assignment.calls_for_any += 1
        try:
            while not asked.done():
                if consumer.closing:
                    raise ClosedError("this %s is closed" % type(consumer).__name__)
                group.raise_told()
                self._raise_refusal(float("inf"))
                topic = self._next()
                if topic is not None:
                    raise gen.Return(topic)
                self._raise_refusal(TELL_AGAIN_SECONDS)
                group.polling.looks(None, False)
                group.raise_told()
                remaining = patience.remaining()
                if remaining <= 0:
                    return
                yield self._assignment.fetcher.bells.wait(None, remaining)
        finally:
            self._assignment.calls_for_any -= 1
            group.polling.ended(None)

    def _raise_refusal(self, seconds):
        """Raise what a topic is refused with, if that wasn't told so far, or was `seconds` ago."""
        refusals, now = self._group.refusals(), clock.now()
        self._refusals_told = {topic: when for topic, when in self._refusals_told.items() if topic in refusals}
        for topic in sorted(refusals):
            if topic not in self._refusals_told or now >= self._refusals_told[topic] + seconds:
                self._refusals_told[topic] = now
                raise refusals[topic]

    def _next(self):
        topics = self._assignment.topics_with_news()
        if not topics:
            return None
        self._turn += 1
        return topics[self._turn % len(topics)]
