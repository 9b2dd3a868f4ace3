"""A client does not stall at a broker that responds, while another one has taken its place."""

from tests.simulation import situations
from tests.simulation.checks.commits import COMMIT_GLITCH
from tests.simulation.checks.failover import DEFAULT_POLL_SECONDS
from tests.simulation.history import APPLIED, FAULT, Violation

# A kind of Condition, from a response without progress until the last request that repeats it. Its subject is one of
# these causes, the connection's name and the API.
STALLED_AT = "stalled at the wrong broker"
ISOLATED = "isolated"
MISROUTED = "misrouted"

_FETCHES = ("fetch", "share_fetch")
STALL_APIS = (*_FETCHES, "offset", "produce", "offset_commit", "heartbeat", "consumer_group_heartbeat", "join_group")
STALL_APIS += ("init_producer_id", "add_partitions_to_txn", "add_offsets_to_txn", "txn_offset_commit", "end_txn")

# Two checks, because the first witness may be the isolated broker. Each may wait for two long polls.
EMPTY_FETCH_SECONDS = 30
LONG_POLLS = 5
# Errors cause a check, a lookup or a new connection every five seconds.
ERROR_SECONDS = 15

# These leave the cluster a healthy leader, and let a client reach it.
HARMLESS_FAULTS = {"cancellation", "close", "crash", "member_removal", "leader_move", "coordinator_move"}
HARMLESS_FAULTS |= {"retention", "added_partition", "schema lookup", COMMIT_GLITCH}
_OWN_FAULTS = {ISOLATED: "isolated_broker", MISROUTED: "misrouted_name"}

situations.logged("a client left an isolated broker", "using its successors")


def _limit(history, cause, api):
    if cause == ISOLATED and api in _FETCHES:
        poll_seconds = max(DEFAULT_POLL_SECONDS, history.settings.consumer["max_wait_time"] / 1000)
        return EMPTY_FETCH_SECONDS + LONG_POLLS * poll_seconds
    return ERROR_SECONDS


def _stalls(history, cause):
    for stall in history.conditions:
        if stall.kind != STALLED_AT or stall.subject[0] != cause:
            continue
        if set(history.subjects(FAULT, stall.start, stall.end)) - HARMLESS_FAULTS != {_OWN_FAULTS[cause]}:
            continue
        yield APPLIED
        _, name, api = stall.subject
        if stall.end - stall.start > _limit(history, cause, api):
            text = f"{name} repeated {api} without progress from {stall.start:.3f} to {stall.end:.3f}"
            yield Violation(f"stalled at a broker that is {cause}", text)


def clients_leave_an_isolated_broker(history):
    return _stalls(history, ISOLATED)


def clients_replace_a_misrouted_connection(history):
    return _stalls(history, MISROUTED)


CHECKS = (clients_leave_an_isolated_broker, clients_replace_a_misrouted_connection)
