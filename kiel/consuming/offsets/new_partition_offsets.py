"""Resolves "latest" for a partition that was discovered after the consumer started.

Starting at the end would lose records written before the discovery. Starting at the beginning would replay an old
partition that was only missing from stale metadata. Metadata cannot distinguish these cases, so the partition starts at
the first record with a timestamp after the consumer started.

- CLOCK_SKEW_MS is subtracted from that time: a few older records are better than losing a new topic's first ones.
- Producers may set old timestamps. All records after the first recent one are read, whatever their timestamps. Without
  a recent record, the partition starts at its end, so backfilled topics need "earliest".
- Without timestamp lookups (before Kafka 0.10.1, or with an older message format), the partition starts at the
  beginning: an application can skip old records but cannot recover lost ones.
- "latest" never starts after the last stable offset, so an open transaction is delivered whole. A time that the
  application has given has no such limit: it excludes the older records in and behind that transaction.
"""

import time
from collections.abc import Callable, Collection
from typing import Any

from tornado import gen

from kiel.consuming.offsets import offsets, retriable_errors
from kiel.exc import KielError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.list_offsets import EARLIEST, LATEST
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.offsets.offsets import OffsetAndTimestamp
lazy from kiel.type_aliases import TP

CLOCK_SKEW_MS = 5000

_NO_TIMESTAMPS = errors.named("UNSUPPORTED_FOR_MESSAGE_FORMAT").code


class LatestSince(int):
    """The time at which a consumer began with "latest", unlike one that the application has given."""


def moment() -> LatestSince:
    """Return the current time as a `since` value for ``begin``, in epoch milliseconds."""
    return LatestSince(max(0, int(time.time() * 1000) - CLOCK_SKEW_MS))


@gen.coroutine
def begin(
    client: Consumer, assignment: Assignment, tps: Collection[TP], since: int, unpositioned: Callable[[], set[TP]]
) -> Any:
    """Make one attempt to start `tps` at their first records since `since`, in epoch milliseconds.

    The caller retries failures. Returns whether a non-retriable error was reported to the application.
    ``unpositioned()`` returns the tps that still need a position after the lookup.
    """
    has_failed = False
    found = yield look_up(client, tps, int(since), is_latest=isinstance(since, LatestSince))
    for tp in sorted(unpositioned().intersection(found)):
        result = found[tp]
        if result == EARLIEST:
            assignment.positions.start_by(tp, EARLIEST)
        elif not isinstance(result, KielError):
            assignment.positions.start_at(tp, result)
            assignment.positions.started(tp, result, since)
        elif not retriable_errors.passes(result):
            has_failed = True
            assignment.fail(tp, result)
    return has_failed


@gen.coroutine
def look_up(client: Consumer, tps: Collection[TP], since: int, fallback: int = EARLIEST, is_latest: bool = True) -> Any:
    """Return {tp: first offset since `since`, else the end offset; EARLIEST if undetermined; or a KielError}.

    If `fallback` is LATEST, an undetermined partition gets its end offset too. Without `is_latest`, `since` is the
    application's own time.
    """
    # Get the end offsets first, so that records written during the other lookups are not skipped.
    ends = yield offsets_at(client, tps, LATEST, uncommitted=not is_latest)
    found: dict[TP, int | KielError] = {tp: end for tp, end in ends.items() if isinstance(end, KielError)}
    since_then = yield offsets_at(client, set(ends) - set(found), since)
    for tp, offset in since_then.items():
        if is_latest and isinstance(offset, int) and ends[tp] is not None:
            found[tp] = min(offset, ends[tp])
        elif offset is not None:
            found[tp] = offset
    # A log without recent records has older ones, unless it is empty or has no timestamps.
    older = yield offsets_at(client, set(ends) - set(found), 0)
    for tp, offset in older.items():
        if offset is None:
            found[tp] = EARLIEST
        else:
            found[tp] = offset if isinstance(offset, KielError) else ends[tp]
    if fallback == LATEST:
        found.update({tp: ends[tp] for tp, offset in found.items() if offset == EARLIEST})
    return found


@gen.coroutine
def offsets_at(client: Consumer, tps: Collection[TP], timestamp: int, uncommitted: bool = False) -> Any:
    """Return {tp: offset; None if there is no match; EARLIEST if timestamps are unsupported; or a KielError}."""
    results = (yield offsets.ask(client, dict.fromkeys(tps, timestamp), uncommitted))[0] if tps else {}
    return {tp: read_offset(result) for tp, result in results.items()}


def read_offset(result: OffsetAndTimestamp | KielError) -> int | KielError | None:
    if isinstance(result, UnsupportedVersionError) or getattr(result, "code", None) == _NO_TIMESTAMPS:
        return EARLIEST
    if isinstance(result, KielError):
        return result
    return result.offset if result.offset >= 0 else None
