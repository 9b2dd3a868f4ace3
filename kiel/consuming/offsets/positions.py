"""Finding out where to read partitions: by the list-offsets API, and anew where an offset isn't there any more.

A new leader may lack records that the one before had (an unclean election). If others have taken their offsets, a
consumer that just goes on misses these. So a new leader is asked about each position before it is fetched from
(KIP-320). The same goes for an offset that was committed under an earlier leader.
"""

from tornado import gen

from kiel.consuming.offsets import offsets, out_of_range_policy, retriable_errors
from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.exc import BrokerConnectionError, KielError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.protocol.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from kiel.runtime import clock, escaping, futures

log = escaping.logger(__name__)

# An offset that is out of range is asked for so often while there are records before it to be handed out.
OUT_OF_RANGE_PAUSE_SECONDS = 0.5

# Metadata that tells of an older leader than a record had is waited out for so long: that record may have been in a
# topic of the same name that was deleted since.
BEHIND_SECONDS = 10.0

_REPLACED = "%s[%d]: offset %d belongs to a log that was truncated or recreated, because its records have changed"
_KEPT = '%s. Continuing at that offset, which skips any new records before it (%s). Seek back to read them'


class Positions(object):
    """:param client: the consumer
    :param fetcher: the Fetcher that has the readers
    """

    def __init__(self, client, fetcher):
        self._client, self._fetcher = client, fetcher

    @gen.coroutine
    def find(self, readers):
        """Find the positions of these by their ``reset``; what went wrong with a request is returned, a KielError."""
        moves = {reader: reader.progress.moves for reader in readers}
        wanted = {(reader.topic, reader.partition): reader.progress.reset for reader in readers}
        # A timestamp after the last record means the end. A later lookup of that would skip the records in between.
        timed = [tp for tp, timestamp in wanted.items() if timestamp >= 0]
        # That is the high watermark: the records behind an open transaction are older than the timestamp too.
        ends = (yield offsets.ask(self._client, dict.fromkeys(timed, LATEST), uncommitted=True))[0] if timed else {}
        # (Of a partition that is fetched from elsewhere the leader alone knows the offsets.)
        found, results = yield offsets.ask(self._client, wanted)
        found.update({tp: ends[tp] for tp in timed if not isinstance(found[tp], KielError) and found[tp].offset < 0})
        # The oldest retained offset tells how many records a reset to the end skips, and where "nearest" resumes.
        skipping = [
            (reader.topic, reader.partition) for reader in readers
            if reader.progress.reset_from is not None and reader.progress.reset == LATEST
        ]
        oldest, _ = (yield offsets.ask(self._client, dict.fromkeys(skipping, EARLIEST))) if skipping else ({}, None)
        yield futures.in_slices(self._place_all(readers, moves, found, oldest))
        self._fetcher.room.ring()
        self._fetcher.wake_bounded_calls(readers)
        return _failure(results)

    def _place_all(self, readers, moves, found, oldest):
        for reader in readers:
            if reader.progress.moves == moves[reader]:
                tp = reader.topic, reader.partition
                self._place(reader, found[tp], oldest.get(tp, found[tp]))
            yield

    def _place(self, reader, result, oldest):
        invalid = reader.progress.reset_from
        is_nearest = invalid is not None and self._fetcher.assignment.out_of_range.value == "nearest"
        if is_nearest and isinstance(oldest, KielError):
            result = oldest
        if isinstance(result, BrokerConnectionError) and not result.permanent:
            return
        if isinstance(result, KielError):
            if retriable_errors.passes(result):
                self._fetcher.put_off(reader)
            else:
                self._fetcher.fail(reader, result)
        elif result.offset < 0:
            reader.seek_by(LATEST)
        elif invalid is None:
            self._start(reader, result, reader.progress.reset)
        elif is_nearest:
            self._reset(reader, out_of_range_policy.nearest(invalid, oldest, result), oldest.offset)
        else:
            self._reset(reader, result, None if isinstance(oldest, KielError) else oldest.offset)

    def _reset(self, reader, target, log_start):
        """Replace an out-of-range position with `target`. `log_start` is None if its lookup has failed."""
        invalid = reader.progress.reset_from
        # A range excludes the records before its position, even if that was beyond the end.
        first = max(log_start or 0, invalid)
        _log_reset(reader, target.offset, log_start, self._fetcher.assignment.out_of_range)
        if log_start is not None:
            self._fetcher.read_counts.expired.add(reader.topic, reader.partition, invalid, log_start)
        self._fetcher.reset_gaps.add(reader.topic, reader.partition, first, target.offset)
        reader.progress.note_reset(invalid, target.offset)
        self._start(reader, target, None)

    def _start(self, reader, target, timestamp):
        reader.seek(target.offset, target.leader_epoch)
        self._fetcher.assignment.positions.started((reader.topic, reader.partition), target.offset, timestamp)

    @gen.coroutine
    def check(self, readers):
        """Find out whether the leaders of these have what was fetched from those before; gives what ``find`` does."""
        client, asked = self._client, []
        for reader in readers:
            if reader.buffer.fetched_epoch > reader.leader.epoch:
                self._await_metadata(reader)
            else:
                asked.append(reader)
        stood = {reader: _standing(reader) for reader in asked}
        requests = _epoch_requests(asked, client.cluster)
        results = yield client.send(requests)
        for reader in asked:
            if reader.leader.in_doubt and stood[reader] == _standing(reader):
                self._judge(reader, results.get(client.cluster.leader(reader.topic, reader.partition), {}))
        self._fetcher.room.ring()
        self._fetcher.wake_bounded_calls(readers)
        return _failure(results)

    def _await_metadata(self, reader):
        """Who is said to lead was replaced before the last record came: it may lack that, and not know it."""
        now = clock.now()
        reader.leader.note_stale_metadata(now)
        if now < reader.leader.behind_since + BEHIND_SECONDS:
            self._fetcher.put_off(reader)
            self._fetcher.heal()
        else:
            reader.buffer.forget_epoch()
            reader.trust_leader()

    def _judge(self, reader, result):
        """`result` is {(topic, partition): EpochEndOffset} of what the leader answered, or the KielError."""
        if isinstance(result, UnsupportedVersionError):
            reader.trust_leader()
            return
        if isinstance(result, KielError):
            if result.permanent:
                self._fetcher.fail(reader, result)
            return
        found = result.get((reader.topic, reader.partition))
        code = offsets.LEADER_NOT_AVAILABLE if found is None else found.error_code
        if code:
            error = errors.exception(code, about="%s[%d]" % (reader.topic, reader.partition))
            log.debug("log truncation check (OffsetForLeaderEpoch) failed: %s", error)
            if retriable_errors.passes(error):
                self._fetcher.put_off(reader)
                self._fetcher.heal()
            elif error.name == "TOPIC_AUTHORIZATION_FAILED":
                # The topic cannot be read either. The check is repeated once access is restored.
                self._fetcher.fail(reader, error)
            else:
                # Who may read needn't be allowed to ask.
                reader.trust_leader()
        elif found.leader_epoch < 0 or found.end_offset < 0:
            self._cut_off(reader, None, UNKNOWN)
        elif found.end_offset < reader.buffer.fetch_offset:
            self._cut_off(reader, found.end_offset, found.leader_epoch)
        else:
            reader.trust_leader()

    def _cut_off(self, reader, end, epoch):
        """The new leader's log has other records from offset `end` on, or none. (None: it can't tell from where on.)

        `epoch` is that of its last record before `end`.
        """
        policy = self._fetcher.assignment.out_of_range
        if end is not None and end >= reader.position:
            # The application has seen nothing of what is lost.
            reader.fetch_again()
            return
        reader.progress.note_truncation(end or 0)
        lost = "%s[%d]: the new leader lacks records that were read, %s offset %d (log truncation)" % (
            reader.topic, reader.partition, "up to" if end is None else "from offset %d to" % end, reader.position - 1
        )
        if policy.value == "none":
            self._fetcher.fail(reader, policy.error(lost))
        elif end is None:
            log.warning("%s; resetting to the %s offset (%s)", lost, policy.value, policy.describe())
            position = reader.position
            reader.seek_by(policy.timestamp)
            if policy.value == "nearest":
                reader.progress.note_out_of_range(position)
        else:
            log.warning("%s; resuming at the truncation offset", lost)
            self._fetcher.assignment.positions.resume_after_truncation((reader.topic, reader.partition), end, epoch)

    @gen.coroutine
    def out_of_range(self, broker_id, readers, is_replaced=False):
        """The broker lacks these readers' next offsets. Apply the OutOfRangePolicy, unless it has been replaced.

        An isolated leader's log ends before the offsets that its successor has served. The leader that a witness names
        needs no second confirmation: in a diskless cluster, every broker may name itself.
        `is_replaced`: the offsets exist, but in another log than the one that was read.
        """
        stood = {}
        for reader in readers:
            if reader.buffer.size:
                # Buffered records are delivered first, and then the offset is fetched again.
                reader.delay_until(clock.now() + OUT_OF_RANGE_PAUSE_SECONDS)
            elif reader.leader.confirmed_id == broker_id:
                self._apply_policy(reader, is_replaced)
            else:
                stood[reader] = _standing(reader)
        if not stood:
            return
        cluster = self._client.cluster
        yield cluster.isolation.confirm_leader(broker_id, sorted({reader.topic for reader in stood}))
        if self._client.closing:
            return
        for reader in stood:
            if stood[reader] == _standing(reader):
                reader.leader.confirm(cluster.leader(reader.topic, reader.partition))
                if reader.leader.confirmed_id == broker_id:
                    self._apply_policy(reader, is_replaced)

    def _apply_policy(self, reader, is_replaced):
        policy = self._fetcher.assignment.out_of_range
        offset = reader.buffer.fetch_offset
        problem = _REPLACED if is_replaced else "%s[%d]: offset %d is out of range"
        problem %= reader.topic, reader.partition, offset
        if policy.value == "none":
            self._fetcher.fail(reader, policy.error(problem))
        elif is_replaced and policy.value != "earliest":
            # The offset exists, so moving to the end would only skip more records.
            log.warning(_KEPT, problem, policy.describe())
            reader.progress.note_reset(offset, offset)
            self._start(reader, offsets.OffsetAndTimestamp(offset, -1), None)
        else:
            if is_replaced:
                log.warning("%s", problem)
            reader.seek_by(policy.timestamp)
            reader.progress.note_out_of_range(offset)


def _log_reset(reader, offset, log_start, policy):
    invalid = reader.progress.reset_from
    if offset < invalid and policy.value == "earliest":
        effect = "redelivers up to %d records. The log was truncated or recreated" % (invalid - offset)
    elif offset < invalid:
        # Nothing shows at which offset the log was truncated.
        effect = "moves back %d offsets. The log was truncated or recreated, and any records written since are skipped"
        effect %= invalid - offset
    elif offset == invalid and policy.value == "nearest":
        effect = "is in range again. If the log was truncated or recreated, new records before it are skipped"
    elif log_start is None:
        effect = "skips all retained records"
    else:
        effect = "skips %d retained records" % max(0, offset - max(invalid, log_start))
    details = ""
    if log_start is not None and log_start > invalid:
        details += ". %d offsets expired between the old position and the log start" % (log_start - invalid)
    if policy.value == "latest" and offset > invalid:
        details += '. Set out_of_range_reset="nearest" instead of "latest" to keep the retained records'
    elif policy.value != "earliest" and offset < invalid:
        details += '. Seek back to read them. "earliest" would not skip them, but repeats the partition'
    log.warning(
        "%s[%d]: offset %d is out of range; resetting to the %s offset, %d, which %s (%s)%s",
        reader.topic, reader.partition, invalid, policy.value, offset, effect, policy.describe(), details,
    )  # fmt: skip


def _standing(reader):
    """What an answer about a reader is about: its position, and who leads the partition."""
    return reader.progress.moves, reader.buffer.fetch_offset, reader.leader.epoch


def _epoch_requests(readers, cluster):
    """{broker_id: OffsetForLeaderEpochRequest} for the leaders of these readers."""
    by_broker = {}
    for reader in readers:
        broker_id = cluster.leader(reader.topic, reader.partition)
        if broker_id is not None:
            by_broker.setdefault(broker_id, {}).setdefault(reader.topic, []).append(
                OffsetForLeaderPartition(
                    partition=reader.partition,
                    current_leader_epoch=reader.leader.epoch,
                    leader_epoch=reader.buffer.fetched_epoch,
                )
            )
    return {
        broker_id: OffsetForLeaderEpochRequest(
            replica_id=-1,
            topics=[OffsetForLeaderTopic(topic=topic, partitions=asked) for topic, asked in topics.items()],
        )
        for broker_id, topics in by_broker.items()
    }


def _failure(results):
    """The first KielError that a request ended with, or None."""
    return next((each for each in results.values() if isinstance(each, KielError)), None)
