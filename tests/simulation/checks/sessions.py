"""A member keeps its session, ends it, and stalls if it may have expired: docs/groups.rst, zookeeper.rst."""

from tests.simulation import consumer_events as events
from tests.simulation.checks.commits import is_undisturbed
from tests.simulation.history import APPLIED, CLOSING, FAULT, FROZEN, REMOVED, Violation

# Kinds of Condition, whose subject is a process
UNCONFIRMED = "unconfirmed ZooKeeper session"  # ZooKeeper has not responded for the session timeout.
DISCONNECTED = "disconnected from ZooKeeper"  # briefly; the session survives
SILENT = "silent coordinator"  # The coordinator may have expired the session, as far as the member can know.
JOINED = "joined its group"
LEFT = "left its group"
EXPELLED = "expelled"  # A heartbeat found that the coordinator had removed the member.
STATIC = "static member"
ABSENT = "absent"  # The application has made no call for max_poll_interval_ms.
# Kinds of Condition, whose subject is (process, classic member id)
ID_ISSUED = "member id issued"
ID_PENDING = "member id pending"  # The coordinator responded with MEMBER_ID_REQUIRED.
ID_USED = "member id used"  # in a JoinGroup or LeaveGroup
# A call that has completed reaches the application within this much simulated CPU time.
THAW_SECONDS = 0.1
# Without a freeze, it does so within this.
DELIVERY_SECONDS = 0.02
# The timeout of a graceful close()
CLOSE_SECONDS = 10
# A member that leaves first commits, and perhaps completes a rebalance.
LEAVE_SECONDS = 0.9
# Unless it is throttled, a member uses a new member id within this time, even if it must reconnect.
MEMBER_ID_SECONDS = 0.3


def _conditions(history, *kinds):
    return [each for each in history.conditions if each.kind in kinds]


def _periods(history, period_kinds, kinds):
    """Yield each period with its process's events of these kinds."""
    for period in _conditions(history, *period_kinds):
        yield (
            period,
            [each for each in history.consumer_events if each.process == period.subject and each.kind in kinds],
        )


def unconfirmed_member_commits_nothing(history):
    """A commit is judged by when it left the member, whether or not the session has survived.

    Manual: "A commit that the network delays until its partition has a new owner can move the committed offset back".
    """
    for period, commits in _periods(history, (UNCONFIRMED,), (events.STORED, events.STORED_LATE)):
        yield APPLIED
        for event in commits:
            if period.start < event.since < period.end:
                text = f"{event.process} committed {event.tp} offset {event.offset} at {event.since:.3f}"
                yield Violation("commit without a confirmed session", text)


def unconfirmed_member_delivers_nothing(history):
    """This includes the calls that were already waiting, unless they completed just before a freeze.

    The application then receives their records as soon as it thaws.
    Manual: "a repeat, as from a member that has lost the partition".
    """
    for period, deliveries in _periods(history, (UNCONFIRMED, SILENT), (events.DELIVERED,)):
        yield APPLIED
        for event in deliveries:
            if period.start + DELIVERY_SECONDS < event.time < period.end:
                thawed_after = max(event.since, event.time - THAW_SECONDS)
                if event.process not in history.subjects(FROZEN, thawed_after, event.time):
                    text = f"{event.process} received r{event.record_id} at {event.time:.3f}"
                    yield Violation("delivery without a confirmed session", text)


def undisturbed_member_keeps_its_session(history):
    """Heartbeats continue through slow batches, callbacks and rebalances."""
    if _conditions(history, JOINED):
        yield APPLIED
    for each in _conditions(history, EXPELLED):
        since = each.start - history.settings.consumer["session_timeout_ms"] / 1000
        has_left = each.subject in history.subjects(LEFT, since, each.start)
        if is_undisturbed(history, each.subject, since, each.start) and not has_left:
            yield Violation("member expelled", f"{each.subject} at {each.start:.3f}")


def _last_change(history, process, time):
    changes = _conditions(history, JOINED, LEFT, EXPELLED, REMOVED)
    return ([None] + [each for each in changes if each.subject == process and each.start <= time])[-1]


def member_leaves_its_group(history):
    """It does so when it closes or stops polling, so that its partitions do not wait for its session to expire.

    Manual: "A member with a group_instance_id does not leave".
    Manual: "those of a member that is killed, or that closes while disconnected, are released when its session
    expires".
    """
    for each in _conditions(history, CLOSING, ABSENT):
        process = each.subject
        last = _last_change(history, process, each.start)
        if last is None or last.kind != JOINED or process in history.subjects(STATIC, 0, each.start):
            continue
        deadline = each.end if each.kind == ABSENT else each.start + CLOSE_SECONDS
        if each.kind == ABSENT:
            is_judged = each.end - each.start > LEAVE_SECONDS and is_undisturbed(history, None, each.start, deadline)
            is_judged = is_judged and process not in history.subjects(FROZEN, last.start, deadline)
            is_judged = is_judged and process not in history.subjects(CLOSING, last.start, deadline)
        else:
            is_judged = is_undisturbed(history, process, last.start, deadline)
            is_judged = is_judged and process not in history.subjects(DISCONNECTED, each.start, deadline)
        if is_judged:
            yield APPLIED
            if _last_change(history, process, deadline).kind == JOINED:
                yield Violation("member did not leave", f"{process}, which was {each.kind} at {each.start:.3f}")


def member_uses_only_its_own_id(history):
    """A static member that removed its predecessor would free the instance id, and the predecessor could fence it."""
    issued = {each.subject for each in _conditions(history, ID_ISSUED)}
    for each in _conditions(history, ID_USED):
        yield APPLIED
        if each.subject not in issued:
            yield Violation("member used another's id", f"{each.subject} at {each.start:.3f}")


def pending_member_id_is_used(history):
    """Rebalances wait for a pending id until its member joins or leaves with it, or a session has passed."""
    used = {each.subject for each in _conditions(history, ID_USED)}
    for each in _conditions(history, ID_PENDING):
        process, _ = each.subject
        deadline = each.start + MEMBER_ID_SECONDS
        is_throttled = "throttling" in history.subjects(FAULT, 0, deadline)
        if is_undisturbed(history, process, each.start, deadline) and not is_throttled:
            yield APPLIED
            if each.subject not in used:
                yield Violation("member id abandoned", f"{each.subject} at {each.start:.3f}")


CHECKS = (
    unconfirmed_member_commits_nothing,
    unconfirmed_member_delivers_nothing,
    undisturbed_member_keeps_its_session,
    member_leaves_its_group,
    member_uses_only_its_own_id,
    pending_member_id_is_used,
)
