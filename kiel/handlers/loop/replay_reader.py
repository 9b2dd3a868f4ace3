"""The client through which a consume loop reads a replay topic. It delivers the original records."""

from collections.abc import Callable, Iterable
from typing import Any

lazy from tornado.concurrent import Future

from kiel.consuming.partition_source import PartitionSource
from kiel.coordination.skips.skip_requests import SkipRequests
from kiel.exc import DeserializationError
from kiel.handlers.failures.retry_topics import original
from kiel.handlers.process.retry_topic_reader import RetryTopicReader
from kiel.protocol.records import Record
from kiel.serde.record_deserializer import RecordDeserializer
lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.type_aliases import TP


class ReplayReader(RetryTopicReader):
    """Its positions, holds and skips use the replay topic's offsets. The group commits those that it acknowledges.

    :param topic: the source topic
    :param is_owner: returns whether the member may commit a replay partition now
    :param on_batch_end: called before a batch is acknowledged or given back
    """

    def __init__(
        self, group: GroupContext, topic: str, is_owner: Callable[[TP], bool], on_batch_end: Callable[[], None]
    ) -> None:
        super().__init__(group)
        self._source = self.source = ReplaySource(self._assignment, group, topic, on_batch_end)
        self._assignment.on_acknowledged.append(group.offsets.acknowledge)
        self._assignment.running_work = group.assignment.running_work
        self._fetcher.holds.skip_requests = SkipRequests(group.name, self, self._tasks, self._assignment, is_owner)
        self._dead_letters.own_group = group.name
        self._dead_letters.new_writer = lambda *_: self.source

    def holds(self) -> dict[str, Any]:
        """Return its part of the member's ``health()["held"]``."""
        return self._fetcher.holds.health()

    def configure(self, wants_records: bool) -> None:
        """Deliver records as the member would."""
        member = self._member
        self.on_error = member.on_error
        self.max_poll_records = member.max_poll_records
        self.max_decompressed_bytes = member.max_decompressed_bytes
        self.skipped = member.skipped
        # A loop omits a tombstone's value, and a Record that is None.
        self._deserializers = _RestoringDeserializer(member, self.source, None if wants_records else Record())
        self.deserializer = self._deserializers.deserializer
        self.key_deserializer = self._deserializers.key_deserializer


class ReplaySource(PartitionSource):
    """Ties a ReplayReader to the member's group, and to the source topic."""

    group: GroupContext

    def __init__(
        self, assignment: Assignment, group: GroupContext, topic: str, on_batch_end: Callable[[], None]
    ) -> None:
        super().__init__(assignment)
        self.group = group
        self.topic = topic
        self._dead_letters = group.assignment.dead_letters
        self._on_batch_end = on_batch_end

    def barrier(self) -> Future[None] | None:
        return self.group.barrier()

    def acknowledged(self) -> None:
        self.group.acknowledged()

    def batch_ended(self, topic: str, is_handled: bool) -> None:
        self._on_batch_end()

    def restore(self, record: Record) -> Record | None:
        """Return the raw original of a replayed record, or None if that is for another topic or group."""
        found = original(record, self.topic, self.group.name)
        return None if found is None else found.record

    def original(self, record: Record) -> Record:
        return self.restore(record) or record

    def write(self, record: Record, error: BaseException, attempts: int) -> Any:
        """A record that fails again returns to its own dead-letter topic, through the member's writer."""
        return self._dead_letters.write(self.original(record), error, attempts)


class _RestoringDeserializer(RecordDeserializer):
    """Deserializes the original record. Another group's record becomes `omitted`, which no handler receives."""

    def __init__(self, member: BaseConsumer[Any, Any], source: ReplaySource, omitted: Any) -> None:
        # With a key deserializer, a Delivery passes whole records.
        super().__init__(member.deserializer, member.key_deserializer or bytes)
        self._source = source
        self._omitted = omitted

    def record(self, raw: Record) -> Any:
        found = self._source.restore(raw)
        return self._omitted if found is None else super().record(found)

    def error(self, raw: Record, cause: Exception) -> DeserializationError:
        error = super().error(self._source.original(raw), cause)
        error.args = ("%s (replayed as %s[%d] at offset %d)" % (error, raw.topic, raw.partition, raw.offset),)
        return error

    def prefetch(self, upcoming: Iterable[Record]) -> list[Future[Any]]:
        return super().prefetch(filter(None, map(self._source.restore, upcoming)))
