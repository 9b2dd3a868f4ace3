"""Starts and stops one call of ``consume_until_closed``: the loop of its topic, and that of the topic's replays."""

import asyncio
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.clients.internal import internal_api
from kiel.consuming.fetching.failure_actions import DEAD_LETTER
from kiel.exc import UsageError
from kiel.handlers.failures.failure_topic_names import FailureTopicNames
from kiel.handlers.loop.consume_loop import ConsumeLoop, LoopOptions, as_kiel_error
from kiel.handlers.loop.failures import log
from kiel.handlers.loop.loop_state import DRAINING, ENDING, POLL_SECONDS, RELEASED, RUNNING, LoopState
from kiel.handlers.loop.turn import Turn
from kiel.runtime import clock, futures
lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.consuming.starting_partitions import Start
lazy from kiel.handlers.loop.handler_runner import HandlerRunner
lazy from kiel.handlers.loop.replay_reader import ReplayReader
lazy from kiel.runtime.handover import Handover


class LoopLifecycle:
    """The loops share ``state``, so they stop together. `done` is the application's Future."""

    def __init__(self, consumer: BaseConsumer[Any], topic: str, options: LoopOptions, done: Handover) -> None:
        self._consumer = consumer
        self._dead_letters = internal_api.dead_letters(consumer)
        self._topic = topic
        self.done = done
        self.state = LoopState()
        self.turn = Turn()
        self._live = ConsumeLoop(consumer, topic, options, self)
        self._loops = [self._live]
        self.turn.holder = self._live
        self._drain_end = float("inf")

    def start(self, start: Start, dead_letter_template: str | None) -> None:
        engine = self._live.engine
        previous = engine.topics.get(self._topic)
        if previous is not None and not previous.lifecycle.done.cancelled():
            raise UsageError("topic %s already has a consume_until_closed() loop on this consumer" % self._topic)
        if internal_api.assignment(self._consumer).has_unacked(self._topic):
            text = "topic %s has an unacknowledged batch; call acknowledge(topic) or give_back(topic) first"
            raise UsageError(text % self._topic)
        released = futures.resolved(None) if previous is None else previous.lifecycle.release()
        self._dead_letters.templates[self._topic] = dead_letter_template
        self.done.on_cancel = self.end
        _cancel_with_all_tasks(self.done)
        if dead_letter_template is not None:
            self._exclude_dead_letter_topics()
        engine.start_replays(self._topic, dead_letter_template, self._start_replay_loop)
        self._live.begin(released, start)

    def _exclude_dead_letter_topics(self) -> None:
        """With ``on_error="dead-letter"``, a pattern that matched the loops' dead letters would copy them for ever."""
        group = self._live.batch.group
        if group is None or self._consumer.on_error != DEAD_LETTER:
            return
        names = [FailureTopicNames(group.name, dead_letter=each) for each in set(self._dead_letters.templates.values())]
        group.subscription.exclude(lambda topic, pattern: any(each.is_excluded(topic, pattern) for each in names))

    def _start_replay_loop(self, reader: ReplayReader, topic: str) -> ConsumeLoop:
        options = self._live.options
        reader.configure(options.wants_records)
        if callable(callback := options.on_failure):
            options = options._replace(on_failure=lambda record, error: callback(reader.source.original(record), error))
        loop = ConsumeLoop(reader, topic, options, self)
        if self.state.phase == RUNNING:
            self._loops.append(loop)
            loop.begin(futures.resolved(None), None)
        return loop

    # -- the running call

    @property
    def calls(self) -> HandlerRunner:
        return self.turn.holder.calls

    def handler_seconds_left(self) -> float:
        return min(self.calls.seconds_left(), self._drain_end - clock.now())

    def partitions_with_dead_letters(self) -> set[int]:
        """Return the partitions whose slow dead letter, live or replayed, a rebalance or a shutdown waits for."""
        return {each for loop in self._loops for each in loop.dead_letters.awaited_partitions()}

    # -- stopping

    def drain(self, end: float) -> Future[None]:
        """Take no more records. The Future resolves when the running call has finished and is acknowledged."""
        self._drain_end = min(self._drain_end, end)
        self.state.advance(DRAINING)
        if not self.turn.is_taken:
            self._release_after_dead_letters()
        return self._live.released

    def loop_ended(self, loop: ConsumeLoop, error: BaseException | None) -> None:
        if error is None and self.turn.holder is not loop and self.turn.is_taken:
            return  # ``drain`` waits for the other loop's call.
        # A handler's sys.exit() does not fail a loop that close() or the end of asyncio.run() has already released.
        if error is None or (self.state.phase >= RELEASED and isinstance(error, (KeyboardInterrupt, SystemExit))):
            self._release_after_dead_letters()
        else:
            self.end(as_kiel_error("the handler or an override", error))

    def _release_after_dead_letters(self) -> None:
        if self.partitions_with_dead_letters():
            self._consumer.loop.call_later(POLL_SECONDS, self._release_after_dead_letters)
        else:
            self.release()

    def release(self, phase: int = RELEASED) -> Future[None]:
        """Stop without waiting for the handler. The Future resolves when the consumer's overrides have returned."""
        is_first = self.state.phase < RELEASED
        self.state.advance(phase)
        if is_first:
            for loop in self._loops:
                loop.stop()
        return self._live.released

    @gen.coroutine
    def end(self, error: Exception | None = None) -> Any:
        """Leave the topic to other callers, after a cancellation or either loop's non-retriable error."""
        if error is not None:
            log.error("the loop of topic %s has stopped: %s", self._topic, error)
        yield self.release(ENDING)
        for loop in self._loops:
            loop.engine.remove(loop)
        if error is not None:
            futures.reject(self.done, error)

    def consumer_closed(self, loop: ConsumeLoop) -> None:
        if loop is self._live and self.state.phase != ENDING:
            futures.resolve(self.done, None)


def _cancel_with_all_tasks(future: Future[None]) -> None:
    """Have the end of ``asyncio.run()`` cancel `future`, or else a cancelled handler would be retried."""

    async def wait() -> None:
        await future

    futures.keep_quiet(asyncio.ensure_future(wait()))
