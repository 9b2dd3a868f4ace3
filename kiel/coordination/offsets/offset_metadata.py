"""Adds the commit metadata and the leader epoch to an offset, and removes them if the coordinator refuses them."""

from collections.abc import Mapping

from kiel.consuming.partitions import fingerprints
from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.coordination.offsets import commit_tags
from kiel.coordination.offsets.commits import Committed
from kiel.protocol import errors
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.type_aliases import TP

_TOO_LARGE = errors.named("OFFSET_METADATA_TOO_LARGE").code
# librdkafka's mock cluster accepts only the current leader's epoch. Kafka accepts that of any record.
_OTHER_EPOCH = errors.named("FENCED_LEADER_EPOCH").code, errors.named("UNKNOWN_LEADER_EPOCH").code


class OffsetMetadata:
    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self.shortest_refused: int | None = None  # the length of the shortest text that was too large
        self.is_custom = False  # the application has passed its own

    @property
    def default(self) -> str:
        return commit_tags.COMMITTED_BY + self._group.client.name

    def attach(self, offsets: Mapping[TP, int], metadata: str | dict[TP, str] | None) -> dict[TP, Committed]:
        """Return the commits of `offsets`, with the leader epochs that are known. None is the default metadata."""
        if metadata is None:
            metadata = self.default
        epoch_before = self._group.assignment.positions.epoch_before
        texts = metadata if isinstance(metadata, dict) else self._by_partition(offsets, metadata)
        return {tp: Committed(offset, epoch_before(tp, offset), texts[tp]) for tp, offset in offsets.items()}

    def _by_partition(self, offsets: Mapping[TP, int], metadata: str) -> dict[TP, str]:
        """Only the default metadata carries tags. The application's own is stored unchanged."""
        if metadata != self.default:
            self.is_custom = True
            return dict.fromkeys(offsets, metadata)
        limit = (self.shortest_refused or float("inf")) - 1
        texts = {topic: self._group.starts.tagged(topic, metadata, limit) for topic in {tp[0] for tp in offsets}}
        return {tp: self._with_fingerprint(tp, offsets[tp], metadata, limit) or texts[tp[0]] for tp in offsets}

    def tagged(self, tp: TP, offset: int, metadata: str, max_characters: float) -> str:
        """Return the metadata of process(), or the default if that is empty, with the tags that fit."""
        metadata = metadata or self.default
        text = self._with_fingerprint(tp, offset, metadata, max_characters)
        return text or self._group.starts.tagged(tp[0], metadata, max_characters)

    def _with_fingerprint(self, tp: TP, offset: int, metadata: str, max_characters: float) -> str | None:
        """Return kiel's own metadata with all tags, or None if the partition has no Fingerprint or they do not fit."""
        reader = self._group.assignment.reader(tp)
        fingerprint = None if reader is None else reader.fingerprint
        if fingerprint is None:
            return None
        text = commit_tags.append(metadata, fingerprints.tag(fingerprint, offset))
        text = self._group.starts.tagged(tp[0], text, float("inf"))
        return text if len(text) <= max_characters else None

    def inherit_fingerprint(self, tp: TP, committed: Committed) -> None:
        """The partition has just been positioned at this committed offset."""
        fingerprint = fingerprints.read(commit_tags.decoded(committed.metadata), committed.offset)
        if fingerprint is not None:
            self._group.assignment.assigned_reader(tp).inherit(fingerprint)

    def _note_refused(self, length: int) -> None:
        self.shortest_refused = min(length, self.shortest_refused or length)

    def without_start_tags(self, commits: Mapping[TP, Committed]) -> dict[TP, Committed]:
        """A broker has refused the default metadata in `commits` as too large. Return it without the longest tags."""
        self._note_refused(max(len(each.metadata) for each in commits.values()))
        texts = self._by_partition({tp: each.offset for tp, each in commits.items()}, self.default)
        return {tp: each._replace(metadata=texts[tp]) for tp, each in commits.items()}

    def fallback(self, committed: Committed, error: Exception | None) -> Committed | None:
        """Return the commit without the part that `error` refuses, or None if that would not help.

        The application's own metadata is never removed, because it may be state that belongs to the offset.
        """
        code = getattr(error, "code", None)
        if code == _TOO_LARGE and not (self.is_custom and commit_tags.is_custom(committed.metadata)):
            self._note_refused(len(committed.metadata))
            return committed._replace(metadata="") if committed.metadata else None
        if code in _OTHER_EPOCH and committed.leader_epoch != UNKNOWN:
            return committed._replace(leader_epoch=UNKNOWN)
        return None
