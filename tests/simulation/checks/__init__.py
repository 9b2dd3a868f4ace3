"""The documented guarantees, as functions that take a History and yield Violations. None uses client internals."""

from tests.simulation.checks import failures, groups, processing, records, share_groups, transactions

CHECKS = records.CHECKS + failures.CHECKS + transactions.CHECKS + groups.CHECKS
CHECKS += processing.CHECKS + share_groups.CHECKS


def check(history):
    return [violation for each in CHECKS for violation in each(history)]
