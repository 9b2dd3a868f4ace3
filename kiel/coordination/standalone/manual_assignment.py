"""Starts the topics of ``SingleConsumer(partitions=...)`` for ``wait_until_ready()`` and for calls without a topic."""

import functools
from collections.abc import Collection
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.consuming.standalone_assignment import LOOKUP_SECONDS
from kiel.coordination.standalone.subscribed_assignment import SubscribedAssignment
from kiel.exc import UnknownTopicError
from kiel.runtime import clock, futures
from kiel.runtime.stored_errors import reset_traceback
lazy from kiel.consuming.starting_partitions import Start


class ManualAssignment(SubscribedAssignment):
    """Each topic starts as in a call that names it, but in the background, so that a failing one delays no other.

    ``attempts`` is {topic: Future of its running attempt}. ``last_failure`` is a new 1-tuple for each error that keeps
    an existing topic from starting.
    """

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.attempts: dict[str, Future[None]] = {}
        self.last_failure: tuple[BaseException, ...] = ()
        self._errors: dict[str, BaseException] = {}  # for each topic's next call
        # {topic that was started before any call could pass a `start`: the early seeks it used}
        self._provisional: dict[str, dict[int, int]] = {}

    @property
    def manual_topics(self) -> Collection[str]:
        return getattr(self._consumer, "partitions", None) or ()

    @property
    def has_assignment(self) -> bool:
        return all(topic in self.since for topic in self.attempts) and super().has_assignment

    def is_subscribed(self, topic: str) -> bool:
        return topic in self.manual_topics or super().is_subscribed(topic)

    def check_subscribed(self, topic: str) -> None:
        if topic not in self.manual_topics:
            super().check_subscribed(topic)

    def start_manual_topics(self) -> None:
        """Make one attempt for each topic that needs one and has no call of its own."""
        for topic in self.manual_topics:
            if topic in self.assignment.calls or (topic in self.attempts and not self._must_restart(topic)):
                continue
            if not (topic in self._starts or topic in self.since or topic in self.assignment.starting.steps):
                self._provisional[topic] = {}
            attempt = self.prepare(topic, None, clock.now() + LOOKUP_SECONDS)
            if attempt is not None:
                self.attempts[topic] = attempt
                self._tasks.when_ended(attempt, functools.partial(self._attempt_ended, topic))

    def _attempt_ended(self, topic: str, attempt: Future[None]) -> None:
        if self.attempts.get(topic) is not attempt:
            return
        del self.attempts[topic]
        error = attempt.exception()
        if error is None:
            return
        if not isinstance(error, UnknownTopicError):
            self.last_failure = (error,)
        if topic not in self.assignment.calls:
            self._errors[topic] = error
            self._fetcher.bells.ring(topic)

    def apply_early_seeks(self, topic: str) -> None:
        if topic in self._provisional:
            self._provisional[topic].update(self.early_seeks.get(topic, {}))
        super().apply_early_seeks(topic)

    def _must_restart(self, topic: str) -> bool:
        return topic in self._provisional and self._starts.get(topic) not in (None, self.first_timestamp(None))

    def prepare(self, topic: str | None, start: Start, deadline: float) -> Future[None] | None:
        if topic is None:
            self.start_manual_topics()
        elif self._must_restart(topic):
            return futures.keep_quiet(self._restart(topic, deadline))
        return super().prepare(topic, start, deadline)

    @gen.coroutine
    def _restart(self, topic: str, deadline: float) -> Any:
        """Apply the first call's `start`. Seeks take precedence, as if the topic had not started."""
        if topic in self.attempts:
            yield futures.ended([self.attempts[topic]])
        if topic not in self._provisional:
            # An earlier call has restarted it meanwhile.
            return
        seeks = self._provisional.pop(topic)
        seeks.update(self.early_seeks.get(topic, {}))
        # Nothing has been delivered, so only seek() has acknowledged offsets.
        seeks.update(self.assignment.batches.acknowledged.get(topic, {}))
        self._drop(topic, list(self._fetcher.readers.get(topic, ())))
        self.since.pop(topic, None)
        self._errors.pop(topic, None)
        self.early_seeks[topic] = seeks
        yield self._begin(topic, self._starts[topic], deadline)

    def poll(self, topic: str | None, has_records: bool) -> None:
        for failed in list(self._errors):
            if failed in self.assignment.topics:
                del self._errors[failed]
            elif topic in (None, failed):
                raise reset_traceback(self._errors.pop(failed))
        super().poll(topic, has_records)
