"""Builds histories for tests of the simulation's consumer checks."""

import dataclasses

from tests.simulation import consumer_events as events
from tests.simulation.checks import check
from tests.simulation.history import ABORTED, COMMITTED, Entry, History, Log
from tests.simulation.settings import choose

TP = ("orders", 0)
KINDS = {name.lower(): value for name, value in vars(events).items() if name.isupper()}
STEP_SECONDS = 0.1


def log_of(*ids):
    """Record 9 is aborted."""
    return Log(*TP, [Entry(offset, each, ABORTED if each == 9 else COMMITTED) for offset, each in enumerate(ids)])


def history_of(script, ids=(0, 1, 2, 3), conditions=()):
    """`script` has steps like "a delivered 2". Record 12 replaces record 2. Each call begins just before its step."""
    consumer = dict(rebalance_drain_ms=1000, session_timeout_ms=3000)
    history = History(dataclasses.replace(choose(1), workload="group", consumer=consumer))
    history.logs = [log_of(*ids)]
    history.conditions = list(conditions)
    for number, step in enumerate(script.split(", "), 1):
        process, kind, *numbers = step.split()
        record_id = int(numbers[0]) if numbers else None
        offset = record_id % 10 if numbers else None
        time = number * STEP_SECONDS
        since = time - (1.5 if kind == "confirmed" or "pending" in numbers else 0.5) * STEP_SECONDS
        event = events.ConsumerEvent(time, process, KINDS[kind], TP, offset, record_id, since, "reconnected" in numbers)
        history.consumer_events.append(event)
    return history


def kinds(function, history):
    return [violation.kind for violation in check(history, [function])]
