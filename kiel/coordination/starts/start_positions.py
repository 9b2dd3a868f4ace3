"""Chooses where a group member's partitions start, and has that choice committed.

A partition starts at its committed offset. Without one, the EarliestPolicy or the LatestPolicy decides. Under "latest",
a member that has owned the partition before returns to its own position.

A member also keeps an out-of-range reset that the application has not committed yet.
"""

import collections
import functools
import logging
import time

from tornado import gen

from kiel import escaping, futures
from kiel.consuming import new_partition_offsets, retriable_errors
from kiel.consuming.offsets import RESETS
from kiel.coordination.offsets import commit_tags
from kiel.coordination.offsets.commits import Committed, is_passing
from kiel.coordination.partition_lists import chunks, describe, sort
from kiel.coordination.starts import group_start, old_partitions, skipped_records
from kiel.coordination.starts.earliest_policy import EarliestPolicy
from kiel.coordination.starts.latest_policy import PARTITIONS_PER_REQUEST, LatestPolicy
from kiel.coordination.starts.zookeeper_offsets import ZookeeperOffsets
from kiel.exc import BrokerError, KielError, NoOffsetsError, UnknownTopicError
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import EARLIEST, LATEST

if False:  # Python 2.7 has no typing module.
    from typing import Any, Collection, Dict, Iterable, Iterator, List, Optional, Set, Union  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.consuming.partition import PartitionReader  # noqa: F401
    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.coordination.starts.latest_policy import Fetched, Lookup, TopicCommits  # noqa: F401
    from kiel.coordination.starts.skipped_records import Doubt  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401

    Tenures = Dict[TP, int]

log = escaping.logger(__name__)

# How long commit_offsets() waits for each request about start positions
MANUAL_COMMIT_SECONDS = 0.5

# The longest backoff between lookups, and the one after a non-retriable error
RETRY_SECONDS = 1.0

# The partition started at `offset`, which is None until its lookup has finished. `topic_id` is None before Kafka 2.8.
# Without any commit, it resumes at `resume`, which is None once another member has been assigned the partition.
_Choice = collections.namedtuple("_Choice", ("offset", "topic_id", "resume"))
_UNCHOSEN = _Choice(None, None, None)

# Retention deleted the position `expired`, and "latest" replaced it with `offset`, which kiel does not commit.
_Reset = collections.namedtuple("_Reset", ("expired", "offset", "topic_id"))


class StartPositions(object):
    """The only owner of a member's start positions, for ``consume()``, ``process()`` and transactions.

    Its state outlives assignments, and ends with a topic's subscription.
    """

    def __init__(self, group):
        # type: (GroupContext) -> None
        self._group = group
        self._consumer = group.client
        self._assignment = group.assignment
        self._offsets = group.offsets
        self._commits = group.offsets.commits
        self.policy = LatestPolicy(group)
        self._zookeeper_offsets = ZookeeperOffsets(group)
        self._earliest = EarliestPolicy(group, self._zookeeper_offsets)
        self._choices = {}  # type: Dict[TP, _Choice]  # for partitions that had no committed offset when last assigned
        self._probe = futures.resolved(None)  # the latest offset fetch of commit_manually()
        self._looking_up = set()  # type: Set[PartitionReader]
        self._provisional = set()  # type: Set[TP]  # at the beginning until their topic is in use
        self._resets = {}  # type: Dict[TP, _Reset]
        self._revoked = set()  # type: Set[TP]  # those of `_choices` that the current rebalance has revoked
        self._unreported = {}  # type: Dict[TP, Doubt]  # for partitions that started before their topic was in use

    def forget_unused_topics(self):
        # type: () -> None
        """Discard the state of the topics that are neither subscribed nor assigned."""
        used = self._assignment.topics.union(self._group.subscription.topics)
        self.policy.retain(used)
        self._earliest.retain(used)
        self._zookeeper_offsets.retain(used)
        self._unreported = {tp: doubt for tp, doubt in self._unreported.items() if tp[0] in used}
        self._choices = {tp: choice for tp, choice in self._choices.items() if tp[0] in used}
        self._resets = {tp: reset for tp, reset in self._resets.items() if tp[0] in used}

    # -- choosing

    def find(self, readers):
        # type: (Iterable[PartitionReader]) -> None
        """Position those of these readers that have no position, in the background."""
        added = set(readers) - self._looking_up
        self._looking_up |= added
        finding = self._find(self._commits.tenures([(each.topic, each.partition) for each in added]))
        finding.add_done_callback(lambda _: self._looking_up.difference_update(added))
        self._group.tasks.spawn(finding)

    def unpositioned(self, tps, tenures):
        # type: (Iterable[TP], Tenures) -> List[TP]
        """Return those of `tps` that need a position, and that this member has owned throughout `tenures`."""
        return [tp for tp in tps if self._commits.stands(tp, tenures) and self._assignment.needs_position(tp)]

    @gen.coroutine
    def _find(self, tenures):
        # type: (Tenures) -> Any
        tasks = self._group.tasks
        # The group begins to read the other topics with this assignment, unless a commit shows an earlier start.
        begun = set(self.policy.group_starts)
        left = sort(tenures)
        attempt = 0
        while left and not self._consumer.closing:
            failed = set()  # type: Set[TP]
            for some in chunks(self._in_order(left), PARTITIONS_PER_REQUEST):
                if not self._consumer.closing:
                    yield self._attempt(self.unpositioned(some, tenures), tenures, begun, failed)
            left = self.unpositioned(left, tenures)
            if left:
                pause = RETRY_SECONDS if failed.issuperset(left) else min(RETRY_SECONDS, tasks.backoff(attempt))
                yield tasks.sleep_unless_closing(pause)
            attempt += 1

    def _in_order(self, tps):
        # type: (List[TP]) -> List[TP]
        """Put the topics in use first. Of the others, omit the partitions that have failed or have no leader."""
        used = []
        unused = []
        for tp in tps:
            reader = self._assignment.reader(tp)
            if reader is None or reader.is_in_use:
                used.append(tp)
            elif reader.error is None and reader.leader.loop is not None:
                unused.append(tp)
        return used + unused

    @gen.coroutine
    def _attempt(self, tps, tenures, begun, failed):
        # type: (List[TP], Tenures, Set[str], Set[TP]) -> Any
        """Try once to position `tps`. Add those with a non-retriable error to `failed`."""
        if not tps:
            return
        fetched = yield self._offsets.fetcher.fetch_once(tps, for_start=True)
        yield futures.in_slices(self._resume(tps, fetched, tenures, failed))
        uncommitted = [tp for tp in tps if fetched[tp] is None]
        policy = self._consumer.auto_offset_reset
        if policy == "none":
            self._require_seek(self.unpositioned(uncommitted, tenures))
            failed.update(uncommitted)
        elif policy == "earliest":
            yield futures.in_slices(self._start_provisionally(uncommitted, tenures))
            found = yield self._earliest.look_up(self.unpositioned(uncommitted, tenures))
            yield futures.in_slices(self._apply(sort(found), found, tenures, failed))
        else:
            commits = yield self.policy.read_commits(uncommitted, fetched, begun)
            lookups = yield futures.in_slices(self._plan(uncommitted, commits, tenures, begun, failed))
            yield [self._look_up(lookup, some, tenures, failed) for lookup, some in lookups.items()]

    def _resume(self, tps, fetched, tenures, failed):
        # type: (List[TP], Fetched, Tenures, Set[TP]) -> Iterator[None]
        """Start the partitions that have a committed offset, in short steps."""
        for tp in self._in_turn(tps, tenures):
            result = fetched[tp]
            if result is None:
                self._choices.setdefault(tp, _UNCHOSEN)
            elif isinstance(result, Committed):
                self._choices.pop(tp, None)
                self._unreported.pop(tp, None)
                self._offsets.refresh.found(tp, result.offset)
                self._commits.note_stored(tp, result)
                self._group.stranded_retries.note_commit(result.metadata)
                self._assignment.start_at(tp, result.offset, result.leader_epoch)
                self._offsets.metadata.inherit_fingerprint(tp, result)
                self._earliest.note_commit(tp[0], result.metadata)
                self._zookeeper_offsets.note_commit(tp)
                self._restore_reset(tp, result.offset)
            elif not is_passing(result):
                self._assignment.fail(tp, result)
                failed.add(tp)
            yield None

    def _restore_reset(self, tp, committed):
        # type: (TP, int) -> None
        """If the committed offset has expired, resume at this member's last reset. Another would skip more records."""
        reset = self._resets.pop(tp, None)
        if reset is None or committed > reset.expired or reset.topic_id != self._consumer.cluster.topic_ids.get(tp[0]):
            return
        self._assignment.assigned_reader(tp).progress.note_reset(reset.expired, reset.offset)
        self._assignment.start_at(tp, reset.offset)
        self._assignment.started(tp, reset.offset, None)

    def _in_turn(self, tps, tenures):
        # type: (List[TP], Tenures) -> Iterator[TP]
        """Like ``unpositioned``, but lazy: a rebalance or a seek can occur between two steps."""
        return (tp for tp in tps if self.unpositioned([tp], tenures))

    def _start_by(self, tps, timestamp, tenures):
        # type: (List[TP], int, Tenures) -> Iterator[None]
        for tp in self._in_turn(tps, tenures):
            self._assignment.start_by(tp, timestamp)
            yield None

    def _start_provisionally(self, tps, tenures):
        # type: (List[TP], Tenures) -> Iterator[None]
        """Give the partitions of unused topics a position for ``lag()`` and readiness. Their first use replaces it.

        By then, retention may have moved the beginning. The real lookup can also cost a znode read per partition.
        """
        for tp in self._in_turn(tps, tenures):
            reader = self._assignment.assigned_reader(tp)
            # A subclass's determine_offsets() may keep or change the position, so it needs the real one.
            if not (reader.is_in_use or reader.progress.is_starting):
                self._provisional.add(tp)
                self._assignment.start_by(tp, EARLIEST)
            yield None

    def _require_seek(self, tps):
        # type: (List[TP]) -> None
        for topic, partitions in by_topic(tps).items():
            text = '%s%r: group %s has no committed offset and auto_offset_reset is "none"; call seek()'
            error = NoOffsetsError(text % (topic, partitions, self._group.name))
            for partition in partitions:
                self._assignment.fail((topic, partition), error)

    # -- "latest"

    def _plan(self, tps, commits, tenures, begun, failed):
        # type: (List[TP], TopicCommits, Tenures, Set[str], Set[TP]) -> Iterator[Any]
        """Start the partitions that need no Lookup, in short steps. The result is {Lookup: the other tps}."""
        lookups = collections.defaultdict(list)
        pattern_start = self.policy.pattern_start()
        for tp in self._in_turn(tps, tenures):
            topic = tp[0]
            has_commits = topic in commits.committed
            if topic in commits.errors:
                if not is_passing(commits.errors[topic]):
                    self._assignment.fail(tp, commits.errors[topic])
                    failed.add(tp)
            elif not self._return_to_choice(tp, has_commits):
                lookup = self._lookup_for(tp, has_commits, topic in begun, pattern_start)
                if lookup.doubt is not None and not self._group.used.includes(topic):
                    self._unreported[tp] = lookup.doubt
                    lookup = lookup._replace(doubt=None)
                lookups[lookup].append(tp)
            yield None
        yield lookups

    def _return_to_choice(self, tp, has_commits):
        # type: (TP, bool) -> bool
        """Start a partition from what this member knows of it. Return False if that does not apply."""
        if self.chosen(tp) is None:
            return False
        choice = self._choices[tp]
        offset = choice.offset if has_commits or self._group.commits_starts else choice.resume
        if offset is None:
            return False
        self._start_at(tp, offset)
        self._choices[tp] = choice._replace(resume=offset)
        return True

    def _lookup_for(self, tp, has_commits, has_begun, pattern_start):
        # type: (TP, bool, bool, Optional[int]) -> Lookup
        policy = self.policy
        added = policy.if_added(tp)
        if self._group.commits_starts:
            unused = policy.before_first_use(tp[0], has_commits, has_begun, pattern_start)
            return added or unused or policy.with_committed_starts(tp[0], pattern_start)
        if has_commits:
            return added or policy.with_manual_commits(tp[0], has_begun)
        # Only the first owner reads an added partition from its beginning.
        if added is not None and self.chosen(tp) is None and not policy.has_had_owner(tp):
            return added
        return policy.without_commits()

    @gen.coroutine
    def _look_up(self, lookup, tps, tenures, failed):
        # type: (Lookup, List[TP], Tenures, Set[TP]) -> Any
        is_timestamp = lookup.since not in (EARLIEST, LATEST)
        if not is_timestamp and lookup.doubt is None:
            yield futures.in_slices(self._start_by(tps, lookup.since, tenures))
            return
        list_offsets = functools.partial(new_partition_offsets.ask_leaders, self._consumer)
        found = yield new_partition_offsets.look_up(list_offsets, tps, lookup.since, lookup.fallback)
        if is_timestamp and self.policy.met_starting_broker:
            undetermined = [tp for tp in tps if found[tp] == EARLIEST]
            found.update((yield old_partitions.end_offsets(self._consumer, undetermined, lookup.since)))
        skipped = {}  # type: Dict[TP, Any]
        if lookup.doubt is not None:
            starts = {tp: offset for tp, offset in found.items() if not isinstance(offset, KielError)}
            skipped = yield skipped_records.count(self._group, starts, lookup.doubt)
            found.update({tp: error for tp, error in skipped.items() if isinstance(error, KielError)})
        started = yield futures.in_slices(self._apply(tps, found, tenures, failed))
        skipped_records.warn(self._group, {tp: skipped[tp] for tp in started if tp in skipped}, lookup.doubt)
        used = [tp for tp in started if self._group.used.includes(tp[0])]
        if used and is_timestamp:
            text = "group %s: no committed offset for %s; reading from the group's start, %d s ago"
            log.info(text, self._group.name, describe(used), time.time() - lookup.since / 1000.0)

    def _apply(self, tps, found, tenures, failed):
        # type: (List[TP], Dict[TP, Union[int, KielError]], Tenures, Set[TP]) -> Iterator[Optional[List[TP]]]
        """Apply a lookup's results in short steps. The result lists the partitions that now have a position."""
        started = []
        for tp in self._in_turn(tps, tenures):
            result = found[tp]
            if result == EARLIEST:
                self._assignment.start_by(tp, EARLIEST)
            elif not isinstance(result, KielError):
                self._start_at(tp, result)
                started.append(tp)
            elif not retriable_errors.passes(result):
                self._assignment.fail(tp, result)
                failed.add(tp)
            else:
                self._assignment.assigned_reader(tp).leader.note_failure()
            yield None
        yield started

    def _start_at(self, tp, offset):
        # type: (TP, int) -> None
        self._assignment.start_at(tp, offset)
        self._assignment.started(tp, offset, LATEST)

    # -- partitions that leave without a commit

    def revoking(self, tps):
        # type: (Iterable[TP]) -> None
        """Keep the acknowledged offsets of these partitions, which are about to be revoked or lost."""
        for tp in tps:
            reader = self._assignment.reader(tp)
            self._provisional.discard(tp)
            if reader is None or tp not in self._choices:
                continue
            if self._commits.has_committed(tp):
                del self._choices[tp]
                self._zookeeper_offsets.note_commit(tp)
                continue
            self._revoked.add(tp)
            acknowledged = self._assignment.batches.acknowledged.get(tp[0], {}).get(tp[1])
            # process() acknowledges records before they are handled.
            if acknowledged is not None and not self._group.is_processing:
                self._choices[tp] = self._choices[tp]._replace(resume=reader.progress.rewind_offset(acknowledged))

    def note_assignment(self):
        # type: () -> None
        """Once a rebalance is complete, the revoked partitions that did not return have another owner."""
        ownership = self._group.ownership
        if self._revoked and self._group.member.is_current and not ownership.is_adopting:
            for tp in self._revoked.difference(ownership.tps).intersection(self._choices):
                self._choices[tp] = self._choices[tp]._replace(resume=None)
            self._revoked = {tp for tp in self._revoked if tp in ownership.withheld}

    def undo_resumes(self, tps):
        # type: (Iterable[TP]) -> Dict[TP, int]
        """A transaction with records of these revoked partitions has aborted, so their acknowledgements are void.

        Returns the offsets to rewind to, for those that have already resumed.
        """
        rewinds = {}
        for tp in tps:
            start = self.chosen(tp)
            if start is None or self._choices[tp].resume == start or self._commits.has_committed(tp):
                continue
            self._choices[tp] = self._choices[tp]._replace(resume=start)
            reader = self._assignment.reader(tp)
            if reader is not None and reader.position is not None:
                rewinds[tp] = start
        return rewinds

    # -- topics that come into use

    def use(self, tps):
        # type: (List[TP]) -> None
        """Commit and report the starts that were found before these partitions' topics were in use."""
        self._replace_provisional(self._provisional.intersection(tps))
        self.store(tps)
        self._report(tps)

    def _replace_provisional(self, tps):
        # type: (Set[TP]) -> None
        self._provisional -= tps
        # The first use may have been a seek, which acknowledges its offset.
        acknowledged = self._assignment.batches.acknowledged
        restarted = [tp for tp in tps if tp[1] not in acknowledged.get(tp[0], ())]
        for tp in restarted:
            self._choices[tp] = _UNCHOSEN
            self._assignment.assigned_reader(tp).seek_by(None)
        if restarted:
            self._group.tasks.spawn(self._find(self._commits.tenures(restarted)))

    def store(self, tps):
        # type: (Iterable[TP]) -> None
        """Commit the starts of these assigned partitions, as far as they are known and not committed."""
        for tp in tps:
            offset = self.chosen(tp)
            if offset is None or self._commits.is_left(tp) or self._commits.has_committed(tp):
                continue
            reader = self._assignment.assigned_reader(tp)
            if reader.position == offset and not reader.progress.is_starting:
                self._commit_start(tp, offset, RESETS.get(self._consumer.auto_offset_reset))

    def _report(self, tps):
        # type: (Iterable[TP]) -> None
        by_doubt = collections.defaultdict(dict)  # type: Dict[Doubt, Dict[TP, int]]
        for tp in tps:
            reader = self._assignment.assigned_reader(tp)
            if tp in self._unreported and reader.is_in_use and reader.position is not None:
                by_doubt[self._unreported.pop(tp)][tp] = reader.position
        for doubt, starts in by_doubt.items():
            self._group.tasks.spawn(skipped_records.report(self._group, starts, doubt))

    # -- storing

    def started(self, tp, offset, timestamp):
        # type: (TP, int, Optional[int]) -> None
        """A lookup of `timestamp` has moved a partition to `offset`. `timestamp` is None for an out-of-range reset."""
        topic_id = self._consumer.cluster.topic_ids.get(tp[0])
        # The application may have committed during the first lookup, and the start must not replace that offset.
        is_first = timestamp is not None and tp in self._choices and self._choices[tp].offset is None
        is_superseded = is_first and self._has_explicit_commit(tp)
        if tp in self._choices or not self._group.used.includes(tp[0]):
            self._choices[tp] = _Choice(offset, topic_id, offset)
        if timestamp is None and self._assignment.out_of_range.value == "latest" and not self._group.commits_starts:
            expired = self._assignment.assigned_reader(tp).progress.expired_position
            # Without a topic id, the reset could be applied to a recreated topic.
            if expired is not None and topic_id is not None:
                self._resets[tp] = _Reset(expired, offset, topic_id)
        self._report([tp])
        if timestamp is None:
            # The application may have committed part of its unacknowledged batch.
            committed = self._commits.committed([tp]).get(tp, 0)
            offset = min(offset, max(committed, self._assignment.committable_after_reset(tp, offset)))
        if self._group.used.stores_start(tp[0]) and not is_superseded:
            self._commit_start(tp, offset, timestamp)

    def _has_explicit_commit(self, tp):
        # type: (TP) -> bool
        return self._commits.has_committed(tp) or bool(self._offsets.explicit.running([tp]))

    def _commit_start(self, tp, offset, timestamp):
        # type: (TP, int, Optional[int]) -> None
        is_first = timestamp is not None and tp in self._choices and not self._commits.has_committed(tp)
        if is_first and self._consumer.auto_offset_reset != "earliest":
            self._zookeeper_offsets.warn_if_ignored(tp, offset)
        if self._group.autocommits:
            self._commits.acknowledge(tp, offset)
            self._offsets.automatic.commit_now(tp)
        elif tp in self._choices and not self._commits.has_committed(tp):
            # process() or commit_offsets() commits it: a separate commit could undo a later transaction.
            self._commits.set_urgent([tp], True)

    def chosen(self, tp):
        # type: (TP) -> Optional[int]
        """Return the offset at which this member started a partition that had no committed offset, or None."""
        choice = self._choices.get(tp)
        if choice is None or choice.topic_id not in (None, self._consumer.cluster.topic_ids.get(tp[0])):
            return None
        return choice.offset

    def commit_remaining(self):
        # type: () -> None
        """With autocommit, commit the start positions that an ended process() has left."""
        if not self._group.autocommits or self._consumer.closing:
            return
        for tp in sort(self._commits.urgent()):
            offset = self.chosen(tp)
            if not (offset is None or self._commits.is_left(tp) or self._commits.has_committed(tp)):
                self.started(tp, offset, LATEST)

    def _awaiting_manual_commit(self):
        # type: () -> Dict[TP, int]
        """Return the start positions that ``commit_offsets()`` stores in addition to the acknowledged offsets."""
        if self._consumer.auto_offset_reset == "none":
            return {}
        starts = {}
        for tp in self._commits.urgent():
            reader = self._assignment.reader(tp)
            if reader is None or not reader.is_in_use or tp[0] not in self._consumer.cluster.topics:
                continue
            offset = self.chosen(tp)
            is_in_flight = self._offsets.refresh.is_in_transaction(tp) or self._offsets.explicit.running([tp])
            if offset is not None and not is_in_flight:
                starts[tp] = offset
        return starts

    @gen.coroutine
    def commit_manually(self, metadata):
        # type: (str) -> Any
        """Commit those positions. The application's own commit neither fails nor waits long for that.

        It first fetches their offsets, because another client may have set one. That also spares an unresponsive
        coordinator the commit, for which a revocation would wait.
        """
        tps = list(self._awaiting_manual_commit()) if self._probe.done() else []
        if not tps:
            return
        self._probe = self._offsets.fetcher.fetch_once(tps, skips_overrides=True)
        # It continues in the background if a response is late.
        attempt = self._attempt_manual_commit(self._probe, metadata)
        self._group.tasks.spawn(attempt)
        try:
            yield futures.within(MANUAL_COMMIT_SECONDS, self._probe)
            yield futures.within(MANUAL_COMMIT_SECONDS, attempt)
        except gen.TimeoutError:
            log.info("group %s: the coordinator is slow, so start positions are not committed yet", self._group.name)

    @gen.coroutine
    def _attempt_manual_commit(self, probe, metadata):
        # type: (Future[Fetched], str) -> Any
        stored = yield probe
        self._commits.set_urgent([tp for tp in stored if isinstance(stored[tp], Committed)], False)
        missing = {tp for tp in stored if stored[tp] is None}
        starts = {tp: offset for tp, offset in self._awaiting_manual_commit().items() if tp in missing}
        if not starts:
            return
        try:
            # An automatic commit never replaces one that the application has requested.
            yield self._offsets.explicit.commit(starts, metadata, MANUAL_COMMIT_SECONDS, is_automatic=True)
        except KielError as error:
            failed = self._commits.urgent().intersection(starts)
            level = logging.INFO
            if isinstance(error, BrokerError) and not isinstance(error, UnknownTopicError):
                # The broker would refuse every later commit too.
                self._commits.set_urgent(failed, False)
                level = logging.WARNING
            if failed:
                text = "group %s: could not commit the start position of %s; a new owner may start elsewhere: %s"
                log.log(level, text, self._group.name, describe(failed), error)

    def uncommitted(self):
        # type: () -> Iterator[TP]
        """Yield the partitions whose start position kiel has yet to commit. A consumer is not ready with any."""
        gone = self._assignment.fetcher.gone
        return (tp for tp in self._commits.urgent() if tp[0] not in gone and self._will_commit(tp))

    def _will_commit(self, tp):
        # type: (TP) -> bool
        if self._group.is_processing:
            return True
        if self._commits.refusal(tp) is not None:
            # A pattern may match a topic that was never meant for this group.
            return not self._group.subscription.is_open
        return bool(self._consumer.autocommit and self._commits.is_left(tp))

    def exclude_unreadable(self, topics):
        # type: (Collection[str]) -> None
        """process() continues without these topics, so readiness must not wait for their commits."""
        self._commits.set_urgent([tp for tp in self._commits.urgent() if tp[0] in topics], False)

    def tagged(self, topic, metadata, max_characters):
        # type: (str, str, float) -> str
        """Return kiel's own commit metadata with the topic's GroupStart and the member's tag, as far as they fit."""
        start = self.policy.group_starts.get(topic)
        if self._consumer.auto_offset_reset == "earliest" and topic in self._assignment.topics:
            start = self._earliest.group_start(topic)
        for text in commit_tags.append(metadata, self._group.member.commit_tag), metadata:
            longer = text if start is None else group_start.write(text, start)
            if len(longer) <= max_characters:
                return longer
        return metadata
