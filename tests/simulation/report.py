"""Formats the history of a run as a readable report."""

import dataclasses
import hashlib

from tests.simulation.history import COMMITTED, format_ids

MAX_VIOLATIONS = 8
MAX_LINE_LENGTH = 220


def replay_command(seed):
    return f"python -m tests.simulation {seed}"


def format_run(seed, history, is_verbose=False):
    """Return the settings, events, logs and violations. Only a verbose report has routine requests and long lines."""
    lines = [f"Seed {seed}", ""]
    lines += [f"  {name}: {value}" for name, value in dataclasses.asdict(history.settings).items()]
    lines.append("")
    for event in history.events:
        line = f"{event.time:8.3f} {event.actor:<12} {event.text}"
        if is_verbose:
            lines.append(line)
        elif not event.is_routine:
            lines.append(line[:MAX_LINE_LENGTH])
    lines.append("")
    lines += [_format_log(log) for log in history.logs if log.entries]
    lines.append("")
    lines += [f"VIOLATION {each.kind}: {each.text}" for each in history.violations[:MAX_VIOLATIONS]]
    if len(history.violations) > MAX_VIOLATIONS:
        lines.append(f"and {len(history.violations) - MAX_VIOLATIONS} more violations")
    lines.append(f"Replay: {replay_command(seed)}")
    return "\n".join(lines)


def format_line(seed, settings, kinds):
    faults = ", ".join(settings.faults) or "no faults"
    return f"seed {seed} ({settings.workload} on Kafka {settings.kafka}; {faults}): {'; '.join(kinds)}"


def _format_log(log):
    entries = (
        f"{entry.offset}:{format_ids([entry.record_id])}" + ("" if entry.state == COMMITTED else f"({entry.state})")
        for entry in log.entries
    )
    return f"{log} since {log.created_at:.3f}: {' '.join(entries)}"


def digest(history):
    """Return a fingerprint of all events, with their exact times."""
    return hashlib.sha256(repr((history.events, history.logs)).encode()).hexdigest()[:16]
