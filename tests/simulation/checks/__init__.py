"""The documented guarantees, as generator functions that take a History. None uses client internals.

A check yields a Violation for each breach. It yields APPLIED when it judges a case that no exemption covers, whatever
the verdict. A set of seeds in which a check never does so proves nothing about its guarantee.

Each exemption quotes the rule that allows it after the word "Manual", and a test looks the quotation up. Without a
quotation, a check may only narrow its premise: it allows for the simulation's own timing, or for a process that a fault
has stopped.
"""

from tests.simulation.checks import (
    assignments,
    commits,
    deliveries,
    failover,
    failures,
    fencing,
    handler_loops,
    ledgers,
    pauses,
    processing,
    processing_commits,
    processing_limits,
    records,
    replays,
    requests,
    sessions,
    share_groups,
    share_locks,
    share_sessions,
    skips,
    start_positions,
    subscriptions,
    tables,
    transactions,
    wrong_broker,
    znodes,
)
from tests.simulation.history import APPLIED

CHECKS = (
    *records.CHECKS,
    *failures.CHECKS,
    *failover.CHECKS,
    *wrong_broker.CHECKS,
    *requests.CHECKS,
    *fencing.CHECKS,
    *transactions.CHECKS,
    *deliveries.CHECKS,
    *commits.CHECKS,
    *assignments.CHECKS,
    *processing.CHECKS,
    *processing_commits.CHECKS,
    *processing_limits.CHECKS,
    *share_groups.CHECKS,
    *share_locks.CHECKS,
    *share_sessions.CHECKS,
    *subscriptions.CHECKS,
    *tables.CHECKS,
    *handler_loops.CHECKS,
    *skips.CHECKS,
    *pauses.CHECKS,
    *replays.CHECKS,
    *ledgers.CHECKS,
    *sessions.CHECKS,
    *start_positions.CHECKS,
    *znodes.CHECKS,
)


def check(history, checks=CHECKS):
    """Return the violations, and add the names of the checks that applied to ``history.applied_checks``."""
    violations = []
    for each in checks:
        for result in each(history):
            history.applied_checks.add(each.__name__)
            if result is not APPLIED:
                violations.append(result)
    return violations
