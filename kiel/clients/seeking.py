"""A consumer's assignment and positions: seek, pause, resume and lag."""
from kiel import settings
from kiel.clients.lookup import OffsetLookup
from kiel.consuming.partition import APPLICATION
from kiel.exc import UsageError

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Dict, Iterable, List, Optional, Tuple  # noqa: F401


class SeekableConsumer(OffsetLookup):
    """A client with assigned partitions. ``_fetcher`` owns their readers."""

    _fetcher = None  # type: Any

    @property
    def allocation(self):
        # type: () -> Dict[str, List[int]]
        """The consumer's assignment, as {topic: [partitions]}."""
        fetcher = self._fetcher
        return {topic: list(held) for topic, held in fetcher.readers.items() if topic not in fetcher.gone}

    @property
    def offsets(self):
        # type: () -> Dict[str, Dict[int, int]]
        """The known positions, as {topic: {partition: offset}}."""
        return {
            topic: {number: reader.position for number, reader in held.items() if reader.position is not None}
            for topic, held in self._fetcher.readers.items()
        }

    # -- seeking and pausing

    def _reader(self, topic, partition):
        # type: (str, int) -> Any
        self.check_usable()
        try:
            return self._fetcher.readers[topic][partition]
        except KeyError:
            raise UsageError("%s[%r] is not in this consumer's assignment, %r" % (topic, partition, self.allocation))

    def seek(self, topic, partition, offset):
        # type: (str, int, int) -> None
        """Set the partition's position to `offset` and discard its prefetched records."""
        settings.offset("offset", offset)
        self._reader(topic, partition).seek(offset)
        self._fetcher.wake()

    def position(self, topic, partition):
        # type: (str, int) -> Optional[int]
        """Return the offset of the partition's next record to deliver, or None if it is not known yet."""
        return self._reader(topic, partition).position

    def pause(self, topic, partitions=None):
        # type: (str, Optional[Iterable[int]]) -> None
        """Stop delivering from these partitions, by default all of the topic's, until ``resume``.

        :raises UsageError: a partition is not assigned to this consumer. ``determine_offsets`` waits for the
            assignment.
        """
        self._set_paused(topic, partitions, True)

    def resume(self, topic, partitions=None):
        # type: (str, Optional[Iterable[int]]) -> None
        """Resume paused partitions, by default all of the topic's, at their current positions."""
        self._set_paused(topic, partitions, False)

    def _set_paused(self, topic, partitions, paused):
        # type: (str, Optional[Iterable[int]], bool) -> None
        numbers = partitions if partitions is not None else list(self._fetcher.readers.get(topic, ()))
        if not numbers:
            raise UsageError("no partition of %s is in this consumer's assignment, %r" % (topic, self.allocation))
        for reader in [self._reader(topic, number) for number in numbers]:
            reader.set_paused(APPLICATION, paused)
        self._fetcher.wake()
        self._fetcher.bells.ring(topic)

    def paused(self, topic):
        # type: (str) -> List[int]
        """Return the topic's paused partitions as a sorted list."""
        readers = self._fetcher.readers.get(topic, {})
        return [number for number, reader in readers.items() if APPLICATION in reader.paused_by]

    def lag(self, topic):
        # type: (str) -> Dict[int, Optional[int]]
        """Return the consumer lag as {partition: end offset minus position, or None if unknown}.

        The end offset is the high watermark, or the last stable offset with "read_committed".
        """
        self.check_usable()
        return {
            number: self._fetcher.lag(reader)
            for number, reader in self._fetcher.readers.get(topic, {}).items()
        }

    def metrics(self):
        # type: () -> Dict[str, Any]
        """Return the client's metrics, with per-partition counts under ``consumed``."""
        fetcher, lag = self._fetcher, self._fetcher.lag if self._is_on_loop() else None
        consumed = fetcher.read_counts.snapshot(fetcher.readers, lag)
        return dict(super(SeekableConsumer, self).metrics(), consumed=consumed)

    def handle_fetch_response(self, response):
        # type: (Any) -> None
        """Buffer the records of a Fetch response and handle its errors."""
        self._fetcher.receive(response)

    def handle_offset_for_leader_epoch_response(self, response):
        # type: (Any) -> Dict[Tuple[str, int], Any]
        """Return {(topic, partition): EpochEndOffset} for an OffsetForLeaderEpoch response."""
        return {(topic.topic, found.partition): found for topic in response.topics for found in topic.partitions}
