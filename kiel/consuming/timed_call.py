"""A ``consume()`` call with `timeout_ms`."""

from collections.abc import Iterator
from typing import Any

lazy from tornado.concurrent import Future

from kiel.consuming.consume_call import ConsumeCall, ConsumeTimeout, StartUp
from kiel.consuming.fetching.delivery import AWAIT_SECONDS
from kiel.runtime import clock
lazy from kiel.consuming.consume_call import Wait
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.fetching.delivery import Delivery
lazy from kiel.consuming.partition_source import PartitionSource
lazy from kiel.consuming.starting_partitions import Start
lazy from kiel.consuming.stop_condition import StopCondition

# A long call repeats its start-up at this interval, because a topic may appear or a subclass's allocation may change.
ROUND_MS = 1000


class TimedCall(ConsumeCall):
    """Repeats the steps of an ordinary call until it has records or its timeout expires.

    The timeout never discards work. Records that the call has taken are delivered, and the topic's next call continues
    an unfinished StartUp.
    """

    def __init__(
        self, consumer: Consumer, source: PartitionSource, topic: str | None, delivery: Delivery, timeout_ms: float
    ) -> None:
        super().__init__(consumer, source, topic, delivery)
        self._expires_at = clock.now() + timeout_ms / 1000.0
        self._timeout_ms = timeout_ms

    def wait_ms(self) -> float:
        return self._timeout_ms

    def _run(
        self, start: Start, start_up: StartUp, until: StopCondition | None, wait: ConsumeTimeout | None = None
    ) -> Iterator[Wait]:
        while True:
            for step in super()._run(start, start_up, until, RoundTimeout(self._expires_at)):
                if isinstance(step, (int, float)):
                    yield min(step, self._expires_at - clock.now())
                elif step in (start_up.lookup, start_up.check, start_up.preparing):
                    while not step.done():
                        if clock.now() >= self._expires_at:
                            self._time_out(start_up)
                            return
                        self._wake_after(step, start_up)
                        yield self._expires_at - clock.now()
                else:
                    yield step
            is_connected = self.connection is None or self.connection.result()
            if self.delivery.values or self._is_ended or not is_connected:
                return
            self.connection = None
            start_up = StartUp()
            if clock.now() >= self._expires_at:
                self._time_out(start_up)
                return
            start_up.begin_check(self._source, self._requested)

    def _wake_after(self, step: Future[Any], start_up: StartUp) -> None:
        """A step gets one callback, however many calls wait for it in turn."""
        if start_up.watched is not step:
            start_up.watched = step
            step.add_done_callback(lambda _: self._fetcher.bells.ring(self._requested))

    def _time_out(self, start_up: StartUp) -> None:
        if not self._is_ended:
            self._assignment.timed_out[self._requested] = start_up
            # A loop of short calls may never get past its start-up, for example while its topic is deleted.
            self._raise_errors(False)


class RoundTimeout(ConsumeTimeout):
    """One round of a TimedCall. Start-up steps get the whole round's ``deadline``, because they outlive the call."""

    def __init__(self, expires_at: float) -> None:
        super().__init__(ROUND_MS)
        self._expires_at = expires_at

    def remaining(self) -> float:
        return max(0, min(self.deadline, self._expires_at) - clock.now())

    def is_overdue(self) -> bool:
        """Even a timeout of 0 leaves time to decompress and deserialize the first buffered record."""
        return bool(clock.now() >= max(self._expires_at, self._began + AWAIT_SECONDS))
