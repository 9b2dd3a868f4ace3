"""Clients with fast_failover stop waiting for a dead host soon after the cluster has replaced it."""

from tests.simulation import situations
from tests.simulation.history import APPLIED, FAULT, Violation

# A kind of Condition, from the election until the client closed a connection or the host returned. Its subject is the
# connection's name, and the API and time of its unanswered request.
AWAITS_DEAD_HOST = "awaits a dead host"

LEAVE_SECONDS = 2.0
# No client that kiel creates internally polls for longer.
DEFAULT_POLL_SECONDS = 1.0

# These can keep current metadata from a client, and some do so long after they have ended.
_CONCEALING_FAULTS = {"restart", "stale_metadata", "replaced_cluster", "network_partition", "late_request", "freeze"}
_CONCEALING_FAULTS |= {"lost_responses", "slow_link", "congested_link", "throttling", "recreated_topic"}
# These do so only while they last.
_DELAYING_FAULTS = {"delay", "flapping_link", "reset_before_read", "reset_after_read", "transient_errors"}

situations.logged("a request to a dead host ended before its timeout", "has left the cluster")


def _due_at(history, api, sent_at):
    """Return when the response was due, or None. Manual: "Long polls, rebalances and throttle time are not overdue"."""
    # Bootstrap connections send the last two, and nothing waits for them once another address has responded.
    if api in ("join_group", "sync_group", "api_versions", "metadata"):
        return None
    if api == "produce" and history.settings.producer.get("required_acks") == 0:
        # Manual: "no response is due"
        return None
    if api in ("fetch", "share_fetch"):
        return sent_at + max(DEFAULT_POLL_SECONDS, history.settings.consumer["max_wait_time"] / 1000)
    return sent_at


def _has_evidence(history, wait):
    """Whether a client can learn of the election. Manual: "kiel asks the other brokers that it knows"."""
    if not history.settings.client["fast_failover"]:
        return False
    earlier = history.subjects(FAULT, 0, wait.end)
    if earlier.count("dead_host") >= history.settings.brokers or not _CONCEALING_FAULTS.isdisjoint(earlier):
        return False
    return _DELAYING_FAULTS.isdisjoint(history.subjects(FAULT, wait.start - 1, wait.end))


def clients_leave_a_dead_host(history):
    for wait in history.conditions:
        if wait.kind != AWAITS_DEAD_HOST or not _has_evidence(history, wait):
            continue
        name, api, sent_at = wait.subject
        due_at = _due_at(history, api, sent_at)
        if due_at is not None:
            yield APPLIED
            if wait.end > max(wait.start, due_at) + LEAVE_SECONDS:
                text = f"{name} awaited {api} until {wait.end:.3f}, after an election at {wait.start:.3f}"
                yield Violation("waited for a dead host", text)


CHECKS = (clients_leave_a_dead_host,)
