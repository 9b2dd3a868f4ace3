"""Builds histories for tests of the simulation's process() checks."""

import dataclasses

from tests.simulation.checks import check
from tests.simulation.history import COMMITTED, OUTAGE, Condition, Entry, History, Job, Log, Routing
from tests.simulation.settings import choose

OPTIONS = dict(ordering="key", circuit_breaker_threshold=2, max_records_per_second=None)


def history_of(calls, keys=(b"a", b"b"), dead=(), is_prompt=False, conditions=()):
    """`dead` are (job id, time). An outage lasts from 10 to 20."""
    history = History(dataclasses.replace(choose(1), workload="process", faults=[]))
    history.settings.consumer["session_timeout_ms"] = 6000
    history.jobs = {number: Job(number, 0, key, "healthy", 0, is_prompt) for number, key in enumerate(keys)}
    history.calls = calls
    history.routings = [Routing(at, "member", job_id, "dead_lettered") for job_id, at in dead]
    history.dead_letters = {job_id for job_id, _ in dead}
    history.conditions = [Condition(OUTAGE, "dependency", 10, 20), *conditions]
    history.logs = [Log("input", 0, [Entry(each, each, COMMITTED) for each in history.jobs])]
    return history


def kinds(history, *checks):
    return {violation.kind for violation in check(history, checks)}
