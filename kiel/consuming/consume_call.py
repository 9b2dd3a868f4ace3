"""The lifecycle of one ``consume()`` call: wait for records, take them, and deliver them unless it is cancelled."""
import collections
import logging

from tornado import gen

from kiel import clock, futures
from kiel.consuming.handover import Handover
from kiel.consuming.wait_policy import WaitPolicy
from kiel.exc import ClosedError

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Optional  # noqa: F401

    from kiel.consuming.assignment import Assignment  # noqa: F401

# Applications configure logging for consume() under the consumer's name.
log = logging.getLogger("kiel.clients.consumer")

# The steps that differ between consumer classes:
#   is_prepared(topic, start)        whether `prepare` can be skipped
#   prepare(topic, start, deadline)  a Future that looks up the starting offsets
#   awaited(topic)                   what a topic's first call waits for, for WaitPolicy
#   raise_errors(topic)              raises a pending error; called whenever the call checks for records
#   barrier()                        None, or a Future to await before delivery because it may revoke partitions
#   finished(topic, call, error)     called after the call has ended in any way
CallHooks = collections.namedtuple(
    "CallHooks", ("is_prepared", "prepare", "awaited", "raise_errors", "barrier", "finished")
)


class ConsumeCall(object):
    """One call. It is registered in ``assignment.calls`` from ``start()`` until it finishes.

    ``delivery`` collects its records. The call runs on plain callbacks, because at low throughput a coroutine would
    cost more than everything else. It switches to a coroutine when it has to await a Future.
    """

    __slots__ = (
        "delivery", "_client", "_assignment", "_fetcher", "_hooks", "_topic", "_future", "_coroutine", "_wait",
        "_delivered",
    )  # fmt: skip

    def __init__(self, client, assignment, hooks, topic, delivery):
        # type: (Any, Assignment, CallHooks, str, Any) -> None
        self._client, self._assignment, self._fetcher = client, assignment, assignment.fetcher
        self._hooks, self._topic, self.delivery = hooks, topic, delivery
        self._future = self._coroutine = self._wait = self._delivered = None  # type: Any

    def start(self, start):
        # type: (Any) -> Any
        """Begin the call and return the application's Future."""
        topic, calls = self._topic, self._assignment.calls
        previous, calls[topic] = calls.get(topic), self
        self._future = Handover()
        future = self._future
        future.give_back, future.on_cancel = self._redeliver, self._on_cancel
        if previous is None and self._hooks.is_prepared(topic, start):
            self._wait = WaitPolicy(self._client.max_wait_time)
            self._poll(is_first=True)
        else:
            self._continue_in(self._prepare_and_poll(start, previous))
        return future

    # -- wait

    def _poll(self, is_first=False):
        # type: (bool) -> None
        """Take the buffered records, then finish or schedule the next poll."""
        error = pause = None
        try:
            if not self._future.done():
                taking = self._take()
                if taking is not None or self._hooks.barrier() is not None:
                    self._continue_in(self._poll_until_done(taking))
                    return
                pause = self._next_pause()
        except Exception as raised:  # the application's deserializer and callbacks may raise anything
            error = raised
        if pause is None and is_first:
            # Awaiting a completed Future does not yield, so a busy consumer would block the event loop.
            self._client.loop.add_callback(self._finish, error)
        elif pause is None:
            self._finish(error)
        elif pause > 0:
            self._fetcher.bells.set_callback(self._topic, pause, self._poll)
        else:
            self._continue_in(self._poll_until_done(None))

    def _continue_in(self, coroutine):
        # type: (Any) -> None
        self._coroutine = coroutine
        coroutine.add_done_callback(lambda ended: self._finish(ended.exception()))

    @gen.coroutine
    def _prepare_and_poll(self, start, previous):
        # type: (Any, Optional[ConsumeCall]) -> Any
        """`previous` is a cancelled call whose coroutine may still be running."""
        if previous is not None:
            yield futures.ended([previous._coroutine])
        awaited = None if self._topic in self._assignment.begun else self._hooks.awaited(self._topic)
        self._wait = WaitPolicy(self._client.max_wait_time, awaited)
        yield self._hooks.prepare(self._topic, start, self._wait.deadline)
        self._wait.looked_up()
        if not self._future.done():
            yield self._poll_until_done(self._take())

    @gen.coroutine
    def _poll_until_done(self, taking):
        # type: (Any) -> Any
        """The coroutine form of `_poll`. `taking` is the result of the last `_take`."""
        while True:
            if taking is not None:
                yield taking
            barrier = self._hooks.barrier()
            if barrier is not None:
                yield barrier
            pause = self._next_pause()
            if pause is None:
                return
            if pause > 0:
                yield self._fetcher.bells.wait(self._topic, pause)
            if self._future.done():
                return
            taking = self._take()

    def _next_pause(self):
        # type: () -> Optional[float]
        """After `_take`, return the seconds to wait for a wakeup, or None if the call is complete."""
        topic, fetcher, delivery = self._topic, self._fetcher, self.delivery
        fetcher.room.ring()
        if self._client.closing or self._future.done():
            return 0
        if not delivery.values:
            self._hooks.raise_errors(topic)
            if delivery.error is not None:
                raise delivery.error
            remaining = self._wait.remaining()
            # A call for any topic must not wait for a held partition while other topics have records.
            if remaining > 0 and not (delivery.has_held and topic == self._assignment.topic_for_any):
                return 0 if fetcher.has_buffered(topic) else remaining
        if fetcher.readers.get(topic):
            self._assignment.begun.add(topic)
        return None

    # -- take

    def _take(self):
        # type: () -> Any
        """Move buffered records into the delivery. Returns None, or a Future if that needs more than one time slice."""
        self._hooks.raise_errors(self._topic)
        if not self._fetcher.has_buffered(self._topic):
            return None
        return self.delivery.gather(self._fetcher.turn(self._topic), self._should_stop_taking)

    def _should_stop_taking(self):
        # type: () -> bool
        if self._client.closing or self._future.done():
            return True
        # A long run of skipped records must not keep the call past its deadline.
        return not self.delivery.values and clock.now() >= self._wait.deadline

    # -- deliver

    def _finish(self, error):
        # type: (Optional[BaseException]) -> None
        """Resolve the Future with the records or `error`. If it was cancelled, rewind instead."""
        # The Future refers to this call. A reference cycle would keep every batch alive until garbage collection.
        future, self._future = self._future, None
        if future is None:  # `retire` came first
            return
        topic, assignment, delivery = self._topic, self._assignment, self.delivery
        if assignment.calls.get(topic) is self:
            del assignment.calls[topic]
        if future.done():
            delivery.rewind()
            self._fetcher.wake()
            if error is not None and not self._client.closing:
                log.warning("a cancelled consume() of %s failed: %s", topic, error)
        elif error is not None and self._client.closing:
            future.set_exception(error if isinstance(error, ClosedError) else closed_error(self._client))
        else:
            self._delivered = delivery.handed_out()
            if self._delivered:
                assignment.mark_delivered(topic, self._delivered, delivery.runs)
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(delivery.values)
        self._hooks.finished(topic, self, error)

    # -- cancel

    def _on_cancel(self):
        # type: () -> None
        self.delivery.interrupt()
        self._fetcher.bells.ring(self._topic)

    def retire(self):
        # type: () -> bool
        """Make way for the topic's next call. Returns False if this one has not been cancelled.

        A call that runs in a coroutine stays registered, and the next call waits for it.
        """
        if not self._future.done():
            return False
        if self._coroutine is None:
            self._fetcher.bells.cancel_callback(self._topic)
            self._finish(None)
        return True

    def _redeliver(self):
        # type: () -> None
        """A cancellation discarded the result after the Future had completed."""
        self._assignment.undo_delivery(self._topic, self.delivery, self._delivered)


def closed_error(client):
    # type: (Any) -> ClosedError
    return ClosedError("this %s is closed" % type(client).__name__)
