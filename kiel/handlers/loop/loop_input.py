"""Which records of a consumer's ``consume_until_closed`` loops belong to a transaction.

A transaction within one call of a handler covers that call's input. Any other covers the loops' finished records. It
also covers a running ``batch=True`` call, whose handler may be waiting for a worker.
"""

from collections.abc import Collection

from kiel.consuming.engine import Covered, HandlerCall, TransactionPart
from kiel.exc import KielError
lazy from kiel.handlers.loop.loop_batch import LoopBatch
lazy from kiel.handlers.loop.loop_engine import LoopEngine
lazy from kiel.handlers.loop.replay_partitions import ReplayPartitions
lazy from kiel.type_aliases import TP


class LoopCall(HandlerCall):
    """A context can outlive the call, so ``batch`` becomes None at its end. An abandoned call never ends."""

    def __init__(self, batch: LoopBatch) -> None:
        super().__init__()
        self.batch: LoopBatch | None = batch
        self.has_committed_input = False

    @property
    def is_rewound(self) -> bool:
        """Whether its own abort has rewound its input, and no seek skips any of that."""
        if not self.has_aborted or self.batch is None:
            return False
        are_rewound = []
        for partition, offsets in self.batch.offsets_of_call().items():
            reader = self.batch.assignment.reader((self.batch.topic, partition))
            if reader is not None and reader.position is not None:
                are_rewound.append(reader.position <= offsets[0])
        return bool(are_rewound) and all(are_rewound)


class LoopInput(TransactionPart):
    """``_own`` is the batch of the `call` that began the transaction, unless that ended or is another consumer's."""

    def __init__(self, engine: LoopEngine, call: HandlerCall | None, covered: Covered) -> None:
        self._engine = engine
        self._covered = covered
        self._own: LoopBatch | None = None
        if isinstance(call, LoopCall) and call.batch is not None:
            group = call.batch.group
            if group is not None and group.assignment is engine.assignment:
                self._call = call
                self._own = call.batch

    @property
    def is_in_handler(self) -> bool:
        return self._own is not None

    @property
    def side_topics(self) -> dict[str, str]:
        return {each.name: topic for topic, each in self._engine.replays.items()}

    def _batches(self, topics: Collection[str]) -> list[LoopBatch]:
        loops = self._engine.topics.items()
        return [self._engine.replayed_batch(topic) or loop.batch for topic, loop in loops if topic in topics]

    def _replays(self) -> list[ReplayPartitions]:
        return [self._engine.replays[topic] for topic in sorted(self._covered(self._engine.replays))]

    def foreign(self, topics: Collection[str]) -> set[str]:
        if self._own is None:
            return set()
        loops = set(self._engine.topics)
        consumed = self._call.topics
        others = loops if None in consumed else loops | set(topics).difference(consumed)
        return others - {self._own.source_topic} if self._own.is_running else others

    def check_begin(self) -> None:
        """Raise if an earlier transaction of this call has committed the batch, and the call has no other input."""
        own = self._own
        if own is None or own.source_topic not in self._covered(self._engine.topics):
            return
        if own.is_one_call and own.is_running and self._call.has_committed_input and not self._call.topics:
            raise own.acknowledgements.refuse_transaction()

    def acknowledge_finished(self, topics: Collection[str]) -> None:
        for batch in self._batches(topics):
            batch.acknowledgements.acknowledge_finished()

    def begin(self, is_late: bool) -> None:
        for replays in self._replays():
            replays.before_transaction = {} if is_late else replays.uncommitted()
            if not is_late:
                replays.lost.clear()

    def revoked(self, explicit: Collection[TP] | None = None) -> set[TP]:
        if explicit is None:
            return {tp for each in self._replays() for tp in each.lost | _revoked_from_call(each)}
        return {tp for each in self._engine.replays.values() for tp in _revoked_from_call(each) if tp in explicit}

    def acknowledge(self, topics: Collection[str]) -> None:
        own = self._own
        if own is not None and not own.is_running and not self._call.topics:
            text = "the loop of topic %s stopped during this call of its handler, whose records will be redelivered"
            raise KielError(text % own.source_topic)
        for batch in self._batches(topics):
            if batch is own or batch.is_one_call:
                batch.acknowledgements.acknowledge_running()
            else:
                batch.acknowledgements.acknowledge_finished()

    def rewind(self, is_in_doubt: bool) -> None:
        for replays in self._replays():
            if is_in_doubt:
                replays.release()
                continue
            replays.lost.clear()
            for tp in replays.sources:
                reader = replays.reading.reader(tp)
                offset = replays.before_transaction.get(tp, replays.stored(tp))
                if reader is not None and reader.position != offset:
                    replays.reading.take_back([tp])
                    replays.reading.positions.rewind(tp, offset)

    def ended(self, topics: Collection[str], is_committed: bool) -> None:
        if self._own is None or self._own.source_topic not in topics:
            return
        if not is_committed:
            self._call.has_aborted = True
        elif not self._call.has_aborted:
            self._call.has_committed_input = True


def _revoked_from_call(replays: ReplayPartitions) -> set[TP]:
    batch = replays.running_batch
    return set() if batch is None else {(replays.topic, each) for each in batch.revoked_partitions()}
