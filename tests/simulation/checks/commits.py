"""A consumer group commits what its members acknowledged, no more and no less: docs/offsets.rst."""

import collections
import itertools
import math

from tests.simulation import consumer_events as events
from tests.simulation.checks.partition_history import partitions
from tests.simulation.checks.znodes import SESSION_REVIVED
from tests.simulation.history import APPLIED, CLOSING, DISTURBED, FAULT, Violation

# These faults cannot prevent a commit, or they mark the only process that they affect as DISTURBED.
HARMLESS_FAULTS = {"cancellation", "close", "crash", "freeze", "member_removal"}
HARMLESS_FAULTS |= {"leader_move", "throttling", "unclean_election"}
HARMLESS_FAULTS |= {"retention", "added_partition", "read_errors", "damaged_fetches", "schema lookup"}
# One commit is slow or needs a retry.
COMMIT_GLITCH = "commit glitch"
HARMLESS_FAULTS.add(COMMIT_GLITCH)
# A request on a connection that the group does not use, or its response, is late.
DELAYED_READ = "delayed read"
HARMLESS_FAULTS.add(DELAYED_READ)
# These leave no connection silently broken, so a member has recovered after one backoff and a few requests.
BRIEF_FAULTS = {"delay", "rejected commits", "transient_errors"}
BRIEF_EFFECT_SECONDS = 3
# A connection may stay broken, or a session in doubt, for this long after its fault.
FAULT_EFFECT_SECONDS = 10
# A member notices that it has lost its partitions within this time, if its connections work.
NOTICE_SECONDS = 2
# A rebalance also waits for a slow deserializer, before the application has the batch.
DRAIN_MARGIN_SECONDS = 0.1
# An immediate commit may need a new connection, and may wait for another commit.
IMMEDIATE_SECONDS = 0.5
# The default of retry_backoff_max_ms
MAX_BACKOFF_SECONDS = 1.0
# Kinds of Condition, whose subject is (process, seconds)
AUTOCOMMITS = "auto commit interval"
RECOMMITS = "offset refresh interval"
# A kind of Condition, whose subject is a process that closes its consumer before the process stops
FINISHING = "finishing"
_COMMITS = (events.STORED, events.STORED_LATE, events.SAVED)


def _describe(partition, event):
    return f"{event.process} {event.kind} {partition.name} offset {event.offset} at {event.time:.3f}"


def commits_cover_only_acknowledged_records(history):
    """No commit passes a record that the application has not received and acknowledged, such as a held or unread one.

    Nor does it pass the rest of an unfinished pass, or the batch of an abandoned wrapper or of a failed task.
    A seek or an offset reset acknowledges the records before it. No fault is exempt.
    """
    for partition in partitions(history):
        acknowledged = set()
        for event in partition.events:
            if event.kind == events.ACKNOWLEDGED:
                acknowledged.add(event.record_id)
            elif event.kind in (events.SOUGHT, events.RESET):
                acknowledged.update(*partition.records_before(event.offset))
            elif event.kind in _COMMITS or event.kind == events.CLAIMED:
                yield APPLIED
                versions = partition.records_before(event.offset)
                if not any(acknowledged.issuperset(ids) for ids in versions):
                    text = f"{_describe(partition, event)}, past r{min(set(versions[-1]) - acknowledged)}"
                    yield Violation("commit passed an unhandled record", text)


def commits_move_back_only_on_request(history):
    """A member may commit a lower offset after its own seek or log truncation, or explicitly after an offset reset.

    Manual: "Kafka accepts a delayed commit request that arrives after its retry and a newer commit".
    """
    for partition in partitions(history):
        committed = 0
        sought = {}
        resets = {}
        undoing_resets = set()
        started_at = -math.inf
        batches = {}  # {process: the first delivery of its latest batch}
        for event in partition.events:
            if event.kind == events.DELIVERED:
                if event.process not in batches or batches[event.process].since != event.since:
                    batches[event.process] = event
            elif event.kind == events.STARTED:
                sought.pop(event.process, None)
                started_at = event.time
            elif event.kind == events.SOUGHT:
                sought[event.process] = min(event.offset, sought.get(event.process, math.inf))
            elif event.kind == events.RESET:
                resets[event.process] = event.offset
                if history.settings.consumer.get("out_of_range_reset") == "nearest":
                    # It moves an offset that is beyond the end back to the end.
                    sought[event.process] = min(event.offset, sought.get(event.process, math.inf))
            elif event.kind == events.REQUESTED and event.offset < resets.get(event.process, 0):
                undoing_resets.add((event.process, event.offset, resets[event.process]))
            elif event.kind == events.STORED and (event.process, event.offset, committed) in undoing_resets:
                # Manual: "Commits take effect in the order in which you request them".
                committed = event.offset
            elif event.kind == events.STORED_LATE and event.since is not None and event.since < started_at:
                # Manual: "the new owner's next commit can replace it with a lower offset".
                committed = min(committed, event.offset)
            elif event.kind in (events.STORED, events.STORED_LATE):
                lowest = min(committed, sought.get(event.process, math.inf), *partition.truncation_offsets(event.time))
                is_truncated = any(offset < committed for offset in partition.truncation_offsets(event.time))
                if is_truncated and event.process in batches:
                    # An explicit commit does not acknowledge its batch, so a truncation returns to the batch's start.
                    lowest = min(lowest, batches[event.process].offset)
                if _resumes_revived_session(history, partition, event):
                    lowest = min(lowest, event.offset)
                if event.kind == events.STORED and lowest == committed:
                    yield APPLIED
                if event.kind == events.STORED and event.offset < lowest:
                    yield Violation("commit moved the group back", f"{_describe(partition, event)}, from {committed}")
                committed = event.offset


def _resumes_revived_session(history, partition, commit):
    """Whether the member has its position from before an expiry that it never learned of.

    Manual: "A restore that revives an expired session can move committed offsets back".
    """
    revivals = [each for each in history.conditions if each.kind == SESSION_REVIVED and each.subject == commit.process]
    return any(
        revival.start <= commit.time
        and not any(
            (each.process, each.kind) == (commit.process, events.STARTED) and revival.start <= each.time <= commit.time
            for each in partition.events
        )
        for revival in revivals
    )


def only_the_owner_commits(history):
    """The coordinator accepts a current member's commit for any partition, so the member must check."""
    for partition in partitions(history):
        owner = None
        for event in partition.events:
            if event.kind == events.GRANTED:
                owner = event.process
            elif event.kind == events.STORED:
                yield APPLIED
                if event.process != owner:
                    yield Violation("former owner committed", f"{_describe(partition, event)}, which {owner} owns")


def manual_commits_are_stored(history):
    """A commit that returns is stored, unless a seek or log truncation has replaced its offset meanwhile.

    Manual: "seek() acknowledges up to the new position".
    """
    for partition in partitions(history):
        for index, event in enumerate(partition.events):
            if event.kind != events.CONFIRMED:
                continue
            during = [
                each for each in partition.events[:index] if each.process == event.process and each.time >= event.since
            ]
            lowest = min([event.offset, *partition.truncation_offsets(event.time)])
            if lowest < event.offset:
                # An explicit commit does not acknowledge its batch, so a truncation returns to the batch's start.
                lowest = min([lowest, *_last_batch(partition.events[:index], event.process)])
            if not any(each.kind == events.SOUGHT for each in during):
                yield APPLIED
                if not any(each.kind == events.STORED and each.offset >= lowest for each in during):
                    yield Violation("commit not stored", _describe(partition, event))


def _last_batch(earlier_events, process):
    """Return the offsets of the last batch that `process` received."""
    delivered = [each for each in earlier_events if each.kind == events.DELIVERED and each.process == process]
    return [each.offset for each in delivered if each.since == delivered[-1].since]


def latest_start_is_committed(history):
    """Manual: "A member commits each start position before it is ready".

    Manual: "If a rebalance rejects that commit, kiel retries it with backoff".
    """
    for partition in partitions(history) if history.settings.consumer.get("auto_offset_reset") == "latest" else ():
        stored = (each.time for each in partition.events if each.kind in (events.STORED, events.STORED_LATE))
        stored_at = next(stored, math.inf)
        # A seek replaces the start position.
        for event in itertools.takewhile(lambda each: each.kind != events.SOUGHT, partition.events):
            if event.kind != events.POSITIONED:
                continue
            deadline = _start_commit_deadline(history, partition, event)
            is_retrying = COMMIT_GLITCH in history.subjects(FAULT, event.time - 2 * MAX_BACKOFF_SECONDS, deadline)
            if is_undisturbed(history, event.process, event.time, deadline) and not is_retrying:
                yield APPLIED
                if stored_at > deadline:
                    yield Violation("start position not committed", _describe(partition, event))


def _start_commit_deadline(history, partition, positioned):
    deadline = positioned.time + IMMEDIATE_SECONDS
    backoff = history.settings.client["retry_backoff_ms"] / 1000
    for event in partition.events:
        if event.kind == events.REBALANCING and event.process == positioned.process and event.time <= deadline:
            deadline = max(deadline, event.time + min(backoff, MAX_BACKOFF_SECONDS) + IMMEDIATE_SECONDS)
            backoff *= 2
    return deadline


def is_undisturbed(history, process, start, end):
    """Whether a member had a connection to its coordinator, and its partitions, throughout a period."""
    faults = set(history.subjects(FAULT, start - FAULT_EFFECT_SECONDS, end)) - BRIEF_FAULTS
    faults.update(history.subjects(FAULT, start - BRIEF_EFFECT_SECONDS, end))
    return HARMLESS_FAULTS.issuperset(faults) and process not in history.subjects(
        DISTURBED, start - NOTICE_SECONDS, end
    )


def _is_within_drain(history, event):
    drain_seconds = history.settings.consumer["rebalance_drain_ms"] / 1000
    return event.time - event.since < drain_seconds - DRAIN_MARGIN_SECONDS


def _could_commit(history, delivery, acknowledgement, until):
    """Whether a member had the time and the connection to commit a record before its partition moved.

    Manual: "A rebalance waits up to rebalance_drain_ms for the other topics".
    Manual: "The records since its last commit are redelivered".
    """
    return _is_within_drain(history, acknowledgement) and is_undisturbed(
        history, delivery.process, delivery.time, until
    )


def rebalance_waits_for_the_batch(history):
    """A partition with an unacknowledged batch is not revoked gracefully before rebalance_drain_ms.

    A member that stalls is exempt.
    Manual: "If a batch outlasts max_poll_interval_ms, the member warns, leaves the group and rejoins".
    """
    for partition in partitions(history):
        # {process: its last delivery, while that is unacknowledged}
        held = {}
        sought_at = {}
        for event in partition.events:
            if event.kind == events.DELIVERED and event.since > sought_at.get(event.process, -math.inf):
                held[event.process] = event
            elif event.kind in (events.ACKNOWLEDGED, events.GIVEN_BACK, events.SOUGHT, events.STARTED):
                held.pop(event.process, None)
                if event.kind == events.SOUGHT:
                    sought_at[event.process] = event.time
            elif event.kind == events.REVOKED and _is_within_drain(history, event):
                if event.process not in history.subjects(DISTURBED, event.since, event.time):
                    yield APPLIED
                    if event.process in held:
                        text = f"{event.process} revoked {partition.name} at {event.time:.3f}"
                        yield Violation(
                            "unacknowledged batch revoked", f"{text}, with r{held[event.process].record_id}"
                        )


def graceful_handover_repeats_nothing(history):
    """A record that was acknowledged is not delivered again after a graceful rebalance or shutdown."""
    for partition in partitions(history) if history.settings.workload in ("group", "grouped", "manual") else ():
        # {process: {record id: its delivery}}, since the partition last started there
        delivered = collections.defaultdict(dict)
        # {record id: (delivery, acknowledgement)}
        settled = {}
        sought_at = {}
        former_owners = set()
        for event in partition.events:
            held = delivered[event.process]
            if event.kind == events.GRANTED:
                former_owners = delivered.keys() - {event.process}
            elif event.kind == events.SAVED and event.process in former_owners:
                # Manual: "a repeat, as from a member that has lost the partition".
                settled = {key: each for key, each in settled.items() if each[0].offset < event.offset}
            elif event.kind == events.STARTED:
                held.clear()
                if any(_could_commit(history, *each, event.time) for each in list(settled.values())[-1:]):
                    yield APPLIED
            elif event.kind == events.SOUGHT:
                held.clear()
                sought_at[event.process] = event.time
                settled = {key: each for key, each in settled.items() if each[0].offset < event.offset}
            elif event.kind == events.ABANDONED:
                # Manual: "kiel does not commit during a rebalance in this mode".
                settled = {key: each for key, each in settled.items() if each[0].process != event.process}
            elif event.kind == events.ACKNOWLEDGED and event.record_id in held:
                settled[event.record_id] = held.pop(event.record_id), event
            elif event.kind == events.DELIVERED and event.process not in former_owners:
                # A call that was pending at a seek may return records from before it, which nothing acknowledges.
                if event.since > sought_at.get(event.process, -math.inf):
                    held[event.record_id] = event
                earlier = settled.pop(event.record_id, None)
                if earlier and _could_commit(history, *earlier, event.time):
                    text = f"{_describe(partition, event)}, which {earlier[0].process} had acknowledged"
                    yield Violation("acknowledged record redelivered", text)


def revocation_commits_the_acknowledged_offset(history):
    """This includes what pre_rebalance_callback acknowledges, and a seek."""
    for partition in partitions(history):
        committed = handover = None
        for event in partition.events:
            if event.kind in _COMMITS:
                committed = event.offset
            elif event.kind == events.HANDED_OVER:
                handover = event
            elif handover and event.kind in (events.ACKNOWLEDGED, events.SOUGHT, events.RESET):
                handover = None
            elif handover and event.kind == events.STARTED:
                is_certain = not partition.was_truncated(0, event.time)
                if is_certain and is_undisturbed(history, handover.process, handover.time, event.time):
                    yield APPLIED
                    if committed != handover.offset:
                        text = f"{_describe(partition, handover)}, but the committed offset is {committed}"
                        yield Violation("revoked without its commit", text)
                handover = None


def commits_carry_the_leader_epoch(history):
    """The epoch is that of the last record before the offset.

    Manual: "Commits include the leader epoch, so a group also detects truncation that happened while it was stopped".
    Manual: "Offsets that you supply are not checked".
    """
    for partition in partitions(history):
        # {process: {offset: the delivery of the record before it}}
        delivered = collections.defaultdict(dict)
        seekers = {each.process for each in partition.events if each.kind == events.SOUGHT}
        for event in partition.events:
            own = delivered[event.process]
            if event.kind in (events.STARTED, events.RESET):
                own.clear()
            elif event.kind == events.DELIVERED:
                own[event.offset + 1] = event
            elif event.kind == events.STORED and event.epoch is not None and event.offset in own:
                delivery = own[event.offset]
                if not (partition.was_truncated(0, event.time) or event.process in seekers):
                    yield APPLIED
                    if event.epoch != history.records[delivery.record_id].leader_epoch:
                        yield Violation("wrong leader epoch", f"{_describe(partition, event)} has {event.epoch}")


def _is_settled(history, partition, process, start, end):
    """Whether a member was undisturbed, and no assignment, seek or reset interfered with its commits."""
    changes = events.STARTED, events.SOUGHT, events.RESET, events.GRANTED, events.REVOKED, events.REBALANCING
    return (
        not any(each.kind in changes and start <= each.time <= end for each in partition.events)
        and not partition.was_truncated(0, end)
        and is_undisturbed(history, process, start, end)
    )


def _commit_deadline(history, start, seconds):
    """Each commit that fails delays the next one by its interval or a backoff."""
    deadline = start + seconds + IMMEDIATE_SECONDS
    for each in history.conditions:
        if each.subject == COMMIT_GLITCH and start - MAX_BACKOFF_SECONDS <= each.start <= deadline:
            deadline += max(seconds, MAX_BACKOFF_SECONDS) + IMMEDIATE_SECONDS
    return deadline


def acknowledgements_are_committed_in_time(history):
    """With autocommit, the commit follows within auto_commit_interval_ms, or when the member closes."""
    intervals = dict(history.subjects(AUTOCOMMITS, 0, math.inf))
    for partition in partitions(history) if intervals else ():
        called_at = {}
        stored = [each for each in partition.events if each.kind in _COMMITS]
        for event in partition.events:
            if event.kind == events.DELIVERED:
                called_at[event.process] = event.since
            elif event.kind == events.ACKNOWLEDGED and event.process in intervals:
                deadline = _commit_deadline(history, event.time, intervals[event.process])
                if any(each.offset > event.offset and each.time <= deadline for each in stored):
                    yield APPLIED
                elif _is_within_drain(history, event):
                    if _is_settled(history, partition, event.process, called_at[event.process], deadline):
                        yield Violation("acknowledgement not committed", _describe(partition, event))


def idle_offsets_are_recommitted(history):
    """Manual: "kiel recommits each stored offset, unchanged, within offset_refresh_ms"."""
    intervals = dict(history.subjects(RECOMMITS, 0, math.inf))
    for partition in partitions(history) if intervals else ():
        stored = [each for each in partition.events if each.kind in (events.STORED, events.STORED_LATE)]
        for event, next_time in zip(stored, [each.time for each in stored[1:]] + [math.inf]):
            if event.process in intervals:
                deadline = _commit_deadline(history, event.time, intervals[event.process])
                if next_time <= deadline:
                    yield APPLIED
                elif event.process not in history.subjects(CLOSING, 0, deadline) + history.subjects(
                    FINISHING, 0, deadline
                ):
                    # A rebalance that is in progress at the deadline may appear in the history only when it ends.
                    period = event.time - NOTICE_SECONDS, deadline + NOTICE_SECONDS
                    is_settled = _is_settled(history, partition, event.process, *period)
                    if is_settled and not _must_rejoin(partition, event.process, *period):
                        yield Violation("offset not recommitted", _describe(partition, event))


def _must_rejoin(partition, process, start, end):
    """Such a rebalance can last for a whole session, if another member has crashed."""
    told = (each for each in partition.events if each.kind == events.MUST_REJOIN and each.process == process)
    return any(start <= each.time <= end for each in told)


CHECKS = (
    acknowledgements_are_committed_in_time,
    idle_offsets_are_recommitted,
    revocation_commits_the_acknowledged_offset,
    commits_carry_the_leader_epoch,
    commits_cover_only_acknowledged_records,
    commits_move_back_only_on_request,
    only_the_owner_commits,
    manual_commits_are_stored,
    latest_start_is_committed,
    rebalance_waits_for_the_batch,
    graceful_handover_repeats_nothing,
)
