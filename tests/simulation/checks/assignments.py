"""The assignments that a classic group's leader computes are valid and balanced: docs/groups.rst."""

import collections
import itertools

from tests.simulation import situations
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.history import APPLIED, Violation


@situations.observed("a sticky assignor balanced members with different subscriptions")
def _has_differing_subscriptions(history):
    return any(
        "sticky" in each.assignor and len(set(map(frozenset, each.subscriptions.values()))) > 1
        for each in history.assignments
    )


def _describe(assignment):
    return f"{assignment.assignor} assigned {assignment.partitions} at {assignment.time:.3f}"


def _is_complete(history, assignment):
    assigned = set().union(*assignment.partitions.values())
    topics = set().union(*assignment.subscriptions.values())
    return all((topic, each) in assigned for topic in topics for each in range(history.settings.topics[topic]))


def assignments_are_valid(history):
    """A cooperative assignor withholds the partitions that move. Faults can hide a topic from the leader."""
    for assignment in history.assignments:
        yield APPLIED
        counts = collections.Counter(tp for tps in assignment.partitions.values() for tp in tps)
        if any(count > 1 for count in counts.values()):
            yield Violation("partition assigned twice", _describe(assignment))
        for member, tps in assignment.partitions.items():
            if any(topic not in assignment.subscriptions[member] for topic, _ in tps):
                yield Violation("partition assigned without a subscription", _describe(assignment))
        if not (_is_complete(history, assignment) or assignment.assignor == "cooperative-sticky"):
            if not faults_during(history, 0, assignment.time):
                yield Violation("partition not assigned", _describe(assignment))


def _could_even_out(assignment, giver, taker):
    """Whether the assignor would improve its balance by moving a partition between two members."""
    given, taken = assignment.partitions[giver], assignment.partitions[taker]
    shared = {topic for topic, _ in given}.intersection(assignment.subscriptions[taker])
    if assignment.assignor == "range":
        return any(sum(tp[0] == each for tp in given) > sum(tp[0] == each for tp in taken) + 1 for each in shared)
    if assignment.assignor == "roundrobin" and len(set(map(frozenset, assignment.subscriptions.values()))) > 1:
        return False
    return bool(shared) and len(given) > len(taken) + 1


def assignments_are_balanced(history):
    for assignment in history.assignments:
        has_grown = "added_partition" in history.settings.faults and assignment.assignor == "cooperative-sticky"
        if len(assignment.partitions) > 1 and _is_complete(history, assignment) and not has_grown:
            yield APPLIED
            if any(_could_even_out(assignment, *pair) for pair in itertools.permutations(assignment.partitions, 2)):
                yield Violation("unbalanced assignment", _describe(assignment))


CHECKS = (assignments_are_valid, assignments_are_balanced)
