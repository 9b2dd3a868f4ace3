"""The Engine of a consumer that has had a ``consume_until_closed`` loop. The application may consume other topics."""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import AbstractSet, Any

from tornado.concurrent import Future, future_add_done_callback

from kiel.clients.internal import internal_api
from kiel.consuming.engine import Covered, Engine, HandlerCall
from kiel.exc import UsageError
from kiel.handlers.failures.failure_topic_names import REPLAY_DELAY, FailureTopicNames
from kiel.handlers.loop.loop_input import LoopInput
from kiel.handlers.loop.loop_state import RELEASED
from kiel.handlers.loop.replay_discovery import ReplayDiscovery, StartLoop
from kiel.handlers.loop.replay_partitions import ReplayPartitions
from kiel.handlers.loop.replay_translation import seek_replay, translate
lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.consuming.batch_tracker import DeliveredBatch
lazy from kiel.consuming.consume_call import CallArguments
lazy from kiel.consuming.fetching.delivery import Delivery
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.handlers.loop.consume_loop import ConsumeLoop
lazy from kiel.handlers.loop.lifecycle import LoopLifecycle
lazy from kiel.handlers.loop.loop_batch import LoopBatch
lazy from kiel.runtime.handover import Handover
lazy from kiel.type_aliases import TP

# Replayed records would bypass these overrides, so such a consumer takes no replays.
BYPASSED = "consume", "consume_records", "acknowledge", "commit_offsets"


class LoopEngine(Engine):
    """Its side topics are the replay topics.

    A topic stays in ``replays`` after its loop has ended, so that the finished records are still committed. It stays in
    ``failed_calls`` too, which counts the failed calls of the handler or the consumer.
    """

    topics: dict[str, ConsumeLoop]

    def __init__(self, consumer: BaseConsumer[Any]) -> None:
        self.assignment = internal_api.assignment(consumer)
        self._dead_letters = internal_api.dead_letters(consumer)
        self._group = internal_api.partition_source(consumer).group
        self.outcome = self.assignment.engine.outcome
        self.topics = {}
        self.replays: dict[str, ReplayPartitions] = {}
        self._discoveries: dict[str, ReplayDiscovery] = {}
        self.failed_calls: dict[str, int] = {}

    @staticmethod
    def of(consumer: BaseConsumer[Any]) -> LoopEngine:
        """Return the consumer's, which replaces the default Engine for good."""
        engine = internal_api.engine(consumer)
        if not isinstance(engine, LoopEngine):
            engine = LoopEngine(consumer)
            internal_api.set_engine(consumer, engine)
        return engine

    def start_replays(self, topic: str, dead_letter_template: str | None, start_loop: StartLoop) -> None:
        group = self._group
        if group is None or any(map(self.assignment.overrides.has, BYPASSED)):
            return
        names = FailureTopicNames(group.name, dead_letter=dead_letter_template)
        if topic not in self.replays:
            self.replays[topic] = ReplayPartitions(group, topic, names.retry(topic, REPLAY_DELAY))
            self._discoveries[topic] = ReplayDiscovery(group, self._dead_letters, self.replays[topic])
        # The default topic may have dead letters from before the loop named its own.
        dead_letter_topics = {each.dead_letter(topic) for each in (names, FailureTopicNames(group.name))}
        self._discoveries[topic].start(start_loop, dead_letter_topics)

    def add(self, loop: ConsumeLoop) -> None:
        self.topics[loop.topic] = loop
        self.failed_calls.setdefault(loop.topic, 0)

    def remove(self, loop: ConsumeLoop) -> None:
        if self.topics.get(loop.topic) is not loop:
            return
        del self.topics[loop.topic]
        self._dead_letters.templates.pop(loop.topic, None)
        if loop.topic in self._discoveries:
            self._discoveries[loop.topic].stop()

    def _lifecycles(self) -> dict[str, LoopLifecycle]:
        return {topic: loop.lifecycle for topic, loop in self.topics.items()}

    def replayed_batch(self, topic: str) -> LoopBatch | None:
        """Return the batch of replayed dead letters that the topic's handler is working on, or None."""
        return self.replays[topic].running_batch if topic in self.replays else None

    def hand_over(self) -> None:
        for topic, each in self._lifecycles().items():
            if each.state.phase < RELEASED:
                raise UsageError("consume_until_closed() is consuming topic %s; cancel it first" % topic)
        for replays in self.replays.values():
            replays.release()

    # -- calls

    def take(self, given: CallArguments, start_call: Callable[[CallArguments, Handover], object]) -> Future[list[Any]]:
        return self.topics[given.topic].batch.take(given, start_call)  # type: ignore[index]

    def turn(self, topic: str, delivery: Delivery) -> Iterator[PartitionReader]:
        return self.topics[topic].batch.turn(delivery)

    def delivered(self, batch: DeliveredBatch) -> None:
        self.topics[batch.topic].batch.tracked = batch

    def acknowledge(self, topic: str, is_named: bool) -> bool:
        batch = self.topics[topic].batch
        replayed = None if batch.is_calling else self.replayed_batch(topic)
        if replayed is None:
            return not batch.acknowledgements.allow(is_named)
        replayed.consumer.acknowledge(replayed.topic if is_named else None)
        return True

    def give_back(self, topic: str, handled: int) -> bool:
        replayed = self.replayed_batch(topic)
        if replayed is not None:
            replayed.consumer.give_back(replayed.topic, handled)
        return replayed is not None

    def seek(self, topic: str, partition: int, offset: int) -> bool:
        return topic in self.replays and seek_replay(self.replays[topic], partition, offset)

    # -- partitions

    def stop_delivering(self, topic: str) -> None:
        if topic in self.topics:
            self.topics[topic].unsubscribed()

    def delivery_changed(self, tps: Iterable[TP]) -> None:
        for replays in self.replays.values():
            replays.follow(tps)

    dropped = delivery_changed

    def has_running_handlers(self) -> bool:
        return any(each.turn.is_taken for each in self._lifecycles().values())

    def unfinished_work(self, tps: AbstractSet[TP]) -> str | None:
        if any(not tps.isdisjoint(each.unacknowledged()) for each in self.replays.values()):
            return "an unacknowledged batch"
        for topic, each in self._lifecycles().items():
            if any((topic, partition) in tps for partition in each.partitions_with_dead_letters()):
                return "an unfinished dead letter"
        return None

    def waits_for_one_record(self, topic: str) -> bool:
        if topic not in self.topics:
            return False
        batch = self.topics[topic].batch
        stops_between_records = batch.is_intact and not batch.is_one_call
        return batch.is_running and (stops_between_records or len(batch.items) == 1)

    # -- offsets

    def offsets_to_commit(self, offsets: dict[TP, int], is_explicit: bool) -> dict[TP, int]:
        for replays in self.replays.values():
            offsets = translate(replays, offsets) if is_explicit else offsets | replays.uncommitted()
        return offsets

    def side_topics_in(self, names: set[str]) -> set[str]:
        return names.intersection(each.name for topic, each in self.replays.items() if topic in self.topics)

    def deleted_side_topics(self) -> Collection[str]:
        return [each.name for each in self.replays.values() if each.is_deleted]

    def topics_with_side_batches(self) -> Collection[str]:
        return [topic for topic, each in self.replays.items() if each.running_batch is not None]

    def transaction_part(self, call: HandlerCall | None, covered: Covered) -> LoopInput:
        return LoopInput(self, call, covered)

    # -- stopping

    @property
    def is_caller(self) -> bool:
        return any(each.calls.is_caller for each in self._lifecycles().values())

    def calling_topics(self) -> Collection[str]:
        return [
            topic for topic, each in self._lifecycles().items() if each.calls.is_caller or each.calls.has_started_caller
        ]

    def handler_seconds_left(self, drain_seconds: float) -> float:
        calling = [each for each in self._lifecycles().values() if each.calls.is_caller]
        return min([drain_seconds, *(each.handler_seconds_left() for each in calling)])

    def drain(self, topic: str, end: float = float("inf")) -> Future[None]:
        return self.topics[topic].lifecycle.drain(end)

    def abandon(self) -> list[Future[None]]:
        return [each.release() for each in self._lifecycles().values()]

    def close(self, close_consumer: Callable[[], Future[None]]) -> Future[None]:
        loops = list(self.topics.values())

        def closed(_: object) -> None:
            for loop in loops:
                loop.lifecycle.consumer_closed(loop)

        self.abandon()
        closing = close_consumer()
        future_add_done_callback(closing, closed)
        return closing

    # -- monitoring. Another thread may call the first two, so they iterate over copies.

    def add_health(self, health: dict[str, Any]) -> None:
        """A replay's failure has the replay topic's name, and the offset that ``kiel groups skip`` takes."""
        failures = {topic: loop.failures.health() for topic, loop in list(self.topics.items())}
        for topic, discovery in list(self._discoveries.items()):
            replays = self.replays[topic]
            if replays.reader is not None:
                health["held"].update(replays.reader.holds())
                failure = None if replays.loop is None else replays.loop.failures.health()
                failures[replays.name] = failure or discovery.health()
        if retrying := {topic: each for topic, each in failures.items() if each is not None}:
            health["retrying"] = retrying

    def add_metrics(self, metrics: dict[str, Any]) -> None:
        """A replay's failures count for the source topic, whose series already exist. Ages have the replay topic."""
        super().add_metrics(metrics)
        failed_calls = dict(self.failed_calls)
        if not failed_calls:
            return
        ages = {topic: loop.failures.metrics() for topic, loop in list(self.topics.items())}
        metrics["loops"] = {"failed_calls": failed_calls, "partitions": ages}
        metrics["dead_lettered"] = dict.fromkeys(failed_calls, 0) | metrics["dead_lettered"]
        for topic, replays in list(self.replays.items()):
            if replays.reader is None:
                continue
            own = replays.reader.metrics()
            for name in "skipped", "held":
                metrics[name][topic] = metrics[name].get(topic, 0) + own[name].get(replays.name, 0)
            if "loops" in own:
                failed_calls[topic] += own["loops"]["failed_calls"][replays.name]
                ages.update(own["loops"]["partitions"])

    def retrying_topics(self) -> Collection[str]:
        return [topic for topic, loop in self.topics.items() if loop.failures.is_retrying]

    def side_consumers(self) -> Collection[Any]:
        return [each.reader for topic, each in self.replays.items() if topic in self.topics and each.reader is not None]
