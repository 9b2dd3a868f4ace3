"""Lets a topic's live records and its replayed dead letters share one handler, one batch at a time."""

lazy from tornado.concurrent import Future

from kiel.handlers.loop.loop_state import RELEASED, RUNNING, LoopState
from kiel.runtime import futures
lazy from kiel.handlers.loop.consume_loop import ConsumeLoop


class Turn:
    """The ``loops`` of one ``consume_until_closed``: that of the topic, and then that of its replays, if it has any.

    They share ``state``, so they stop together. ``holder`` is the one that may call the handler, or did so last.
    """

    def __init__(self, first: ConsumeLoop) -> None:
        self.state = LoopState()
        self.loops = [first]
        self.holder = first
        self._ended = futures.Bell()

    def add(self, loop: ConsumeLoop) -> None:
        """Start the loop of the replays, unless the first one is stopping."""
        if self.state.phase == RUNNING:
            self.loops.append(loop)
            loop.begin(futures.resolved(None), None)

    @property
    def is_taken(self) -> bool:
        return self.holder.batch.is_running

    def take(self, loop: ConsumeLoop) -> bool:
        """Make `loop` the holder, unless the other one is handling a batch. It must start its own batch at once."""
        if self.holder is not loop and not self.is_taken:
            self.holder = loop
        return self.holder is loop

    def wait(self, seconds: float) -> Future[bool]:
        """Wait until the running batch has ended, for at most `seconds`."""
        ended: Future[bool] = self._ended.wait(seconds)
        return ended

    def batch_ended(self) -> None:
        """A waiting loop resumes before the holder has its next batch, so the two alternate."""
        self._ended.ring()

    def release(self, phase: int) -> Future[None]:
        """Stop the loops without waiting for the handler. Only the first can have overrides to wait for."""
        is_first = self.state.phase < RELEASED
        self.state.advance(phase)
        if is_first:
            for loop in self.loops:
                loop.stop()
        return self.loops[0].released

    def end(self, error: Exception | None) -> None:
        """Leave the topics to other callers. Either loop's error fails the application's Future."""
        for loop in self.loops:
            loop.unregister()
        if error is not None:
            futures.reject(self.loops[0].done, error)
