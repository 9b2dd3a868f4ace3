"""When a consumer is ready: the condition of ``wait_until_ready()`` and of the readiness probe at start-up."""

from tornado import gen
from tornado.concurrent import Future

from kiel import clock, futures, loop_affinity
from kiel.clients import internal_api
from kiel.coordination.error_pacing import AGAIN_SECONDS
from kiel.exc import UnknownTopicError, UsageError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Iterable, Optional  # noqa: F401

    from kiel.consuming.partition import PartitionReader  # noqa: F401
    from kiel.coordination.group_context import GroupContext  # noqa: F401

# The condition depends on the connection, the membership and every partition. Polling keeps it off their hot paths.
POLL_SECONDS = 0.02


class Readiness(object):
    """The waiting that all consumers have in common. ``was_ready`` stays true once the condition has been seen."""

    def __init__(self, consumer):
        # type: (Any) -> None
        self._consumer = consumer
        self.was_ready = False

    def pending(self):
        # type: () -> Optional[str]
        """Describe what a connected consumer still waits for, or return None if it is ready."""
        found = self._pending()
        self.was_ready = self.was_ready or found is None
        return found

    def _pending(self):
        # type: () -> Optional[str]
        raise NotImplementedError

    def _history(self):
        # type: () -> Any
        """Return a snapshot of the latest errors, to recognize those that a concurrent call takes first."""
        raise NotImplementedError

    def _raise_errors(self, history):
        # type: (Any) -> None
        """Raise an error that keeps the consumer from becoming ready, and is queued or newer than `history`."""
        raise NotImplementedError

    def _raise_refusal(self):
        # type: () -> None
        """A topic that the brokers refuse would otherwise look like an empty assignment."""
        errors = self._consumer.cluster.topic_errors
        for topic in sorted(set(errors).intersection(self._topics())) if errors else ():
            if not (errors[topic].retriable or isinstance(errors[topic], UnknownTopicError)):
                raise errors[topic]

    def _topics(self):
        # type: () -> Iterable[str]
        """Return the topics that the consumer should read."""
        return self._consumer.subscribed

    def _prompt(self):
        # type: () -> None
        """Start the steps that would otherwise wait for the application's next call."""

    def wait(self):
        # type: () -> Future[None]
        """Return a Future that resolves when the consumer is ready. Cancelling it ends the polling."""
        loop_affinity.ensure_current()
        ready = Future()  # type: Future[None]
        internal_api.tasks(self._consumer).when_ended(self._poll(ready), lambda ended: futures.pass_on(ended, ready))
        return ready

    def _process_failure(self):
        # type: () -> Any
        """Return the (error, time) that ended the last process() call, or None."""
        return None

    def _is_starting(self):
        # type: () -> bool
        """Whether the consumer is not connected yet, but about to be."""
        return internal_api.is_connecting(self._consumer)

    @gen.coroutine
    def _poll(self, ready):
        # type: (Future[None]) -> Any
        consumer = self._consumer
        history = self._history()
        earlier_failure = self._process_failure()
        prompt_at = clock.now()
        while not ready.done():
            failure = self._process_failure()
            if failure is not None and failure is not earlier_failure:
                raise failure[0]
            connection = internal_api.first_connection(consumer)
            if connection.is_pending:
                # The limit lets this loop notice a cancellation.
                yield connection.wait(AGAIN_SECONDS)
                continue
            if consumer.closing or not self._is_starting():
                consumer.check_usable()
                self._raise_refusal()
                if self.pending() is None:
                    return
                if clock.now() >= prompt_at:
                    prompt_at = clock.now() + AGAIN_SECONDS
                    self._prompt()
                self._raise_errors(history)
            yield internal_api.tasks(consumer).sleep_unless_closing(POLL_SECONDS)


class PositionReadiness(Readiness):
    """A consumer that keeps its own positions."""

    def _topics(self):
        # type: () -> Iterable[str]
        assignment = internal_api.assignment(self._consumer)
        calls = set(assignment.calls)
        calls.update(topic for topic, start_up in assignment.timed_out.items() if start_up.is_preparing)
        return {topic for topic in calls if topic is not None}.union(getattr(self._consumer, "subscribed", ()))

    def _pending(self):
        # type: () -> Optional[str]
        readers = internal_api.assignment(self._consumer).fetcher.readers
        source = internal_api.partition_source(self._consumer)
        if not source.has_assignment:
            return "the metadata of its topics"
        for topic in self._topics():
            if not source.has_started(topic):
                return "the starting offsets of topic %s" % topic
        for topic in readers:
            reader = self._unpositioned(topic)
            if reader is not None:
                return "the starting offset of %s[%d]" % (topic, reader.partition)
        return None

    def _unpositioned(self, topic):
        # type: (str) -> Optional[PartitionReader]
        """Return a reader of the topic that has no final position. A deleted topic needs none."""
        fetcher = internal_api.assignment(self._consumer).fetcher
        readers = () if topic in fetcher.gone else fetcher.readers.get(topic, {}).values()
        return next((each for each in readers if each.position is None or each.is_starting), None)

    def _history(self):
        # type: () -> Any
        return internal_api.assignment(self._consumer).fetcher.last_error

    def _raise_errors(self, history):
        # type: (Any) -> None
        assignment = internal_api.assignment(self._consumer)
        fetcher = assignment.fetcher
        topic, error = fetcher.last_error
        if fetcher.last_error is not history and self._unpositioned(topic) is not None:
            raise error
        for topic in list(fetcher.topics_with_news):
            # A call that waits for the topic takes its error, which then appears in ``last_error``.
            if fetcher.has_failed(topic) and not assignment.is_awaited(topic) and self._unpositioned(topic) is not None:
                raise fetcher.take_error(topic)


class GroupReadiness(PositionReadiness):
    """A member of a consumer group."""

    @property
    def _group(self):
        # type: () -> GroupContext
        return internal_api.group_context(self._consumer)

    def _process_failure(self):
        # type: () -> Any
        return internal_api.processing_failure(self._consumer)

    def _is_starting(self):
        # type: () -> bool
        is_left_to_process = self._group.member is None and internal_api.is_processing(self._consumer)
        return is_left_to_process or super(GroupReadiness, self)._is_starting()

    def _pending(self):
        # type: () -> Optional[str]
        group = self._group
        if group.member is None or not group.has_assignment or group.ownership.is_adopting:
            return "its assignment in group %s" % group.name
        return super(GroupReadiness, self)._pending()

    def _history(self):
        # type: () -> Any
        return self._group.last_report, super(GroupReadiness, self)._history()

    def _prompt(self):
        # type: () -> None
        group = self._group
        # After an error or max_poll_interval_ms, only a poll makes a member rejoin.
        if not (group.member.is_assigned or group.assignment.has_calls()) and group.unfinished_work() is None:
            group.member.poll_started()
            group.member.poll_ended()

    def _raise_errors(self, history):
        # type: (Any) -> None
        group = self._group
        report, last_error = history
        if not (group.is_processing or group.assignment.has_calls()):
            group.raise_queued_error()
        if group.last_report is not report:
            raise group.last_report[0]
        work = group.overdue_work()
        if work is not None:
            text = "group %s cannot rebalance while the application has %s; finish it before wait_until_ready()"
            raise UsageError(text % (group.name, work))
        super(GroupReadiness, self)._raise_errors(last_error)
