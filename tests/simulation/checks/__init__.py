"""The documented guarantees, as functions that take a History and yield Violations. None looks inside a client."""

from tests.simulation.checks import failures, groups, processing, records, transactions

CHECKS = records.CHECKS + failures.CHECKS + transactions.CHECKS + groups.CHECKS + processing.CHECKS


def check(history):
    return [violation for each in CHECKS for violation in each(history)]
