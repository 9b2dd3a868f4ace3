"""Lets a topic's live records and its replayed dead letters share one handler, one batch at a time."""

lazy from tornado.concurrent import Future

from kiel.runtime import futures
lazy from kiel.handlers.loop.consume_loop import ConsumeLoop


class Turn:
    holder: ConsumeLoop  # the loop that may call the handler, or did so last

    def __init__(self) -> None:
        self._ended = futures.Bell()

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
