"""Records fail only for a documented reason, and finish in time: docs/producing.rst."""

import math

from tests.simulation import request_trace
from tests.simulation.checks.exemptions import AFTERMATH_SECONDS, faults_during, has_id_from_before
from tests.simulation.history import (
    ACKNOWLEDGED,
    APPLIED,
    BATCH_LIMIT,
    CLOSE_EXPIRED,
    CLOSING,
    FAILED,
    FROZEN,
    KEY_REQUIRED,
    PENDING,
    READ_DENIED,
    RECORD_LIMIT,
    REQUEST_LIMIT,
    STATE_LOST,
    UNCERTAIN,
    UNOBSERVED,
    WRITE_DENIED,
    Violation,
)

# A record's key and headers, and the headers of its batch and request
OVERHEAD_BYTES = 250
# A record's Future counts towards buffer_bytes.
FUTURE_BYTES = 256
# A deadline may be missed by this much in either direction.
TOLERANCE_SECONDS = 0.1
MIN_TIMEOUT_FOR_OVERSIZED_MS = 3000
# Readings of kiel's clock stand for CPU time. A record takes up to this many to be encoded, batched and reported.
CLOCK_READINGS_PER_RECORD = 4


def _subjects(history, record, kind):
    return history.subjects(kind, record.produced_at, record.finished_at)


def _is_oversized(history, record):
    limits = [each for kind in (BATCH_LIMIT, REQUEST_LIMIT, RECORD_LIMIT) for each in _subjects(history, record, kind)]
    return any(record.size + OVERHEAD_BYTES > limit for limit in limits)


def _is_large(history, record):
    """Whether the record has its own batch, which fails after repeated disconnects to unblock smaller ones.

    Manual: "they would expire with it, so kiel fails the large record sooner".
    """
    return record.size + OVERHEAD_BYTES > history.settings.producer["batch_bytes"]


def _is_invalid(history, record):
    """Manual: "An unserializable, oversized or invalid record fails alone"."""
    lacks_key = record.topic in _subjects(history, record, KEY_REQUIRED) and record.contents.key is None
    return lacks_key or _is_oversized(history, record)


def _is_refused(history, record):
    """Manual: "try_produce raises BufferFullError instead of waiting", and a closing producer takes no records."""
    is_closing = record.producer in history.subjects(CLOSING, record.produced_at, record.produced_at)
    return is_closing or record.cause == "BufferFullError"


def _has_outlasted_close(history, record):
    """Manual: "After its timeout_ms (30 s), close() fails the remaining records"."""
    return record.producer in history.subjects(CLOSE_EXPIRED, 0, record.finished_at + TOLERANCE_SECONDS)


def _failures(history):
    """Yield the failed records, except those whose transaction, contents or producer explains the failure."""
    for record in history.records:
        if record.outcome in (FAILED, UNCERTAIN) and not record.is_transactional:
            if not any(explains(history, record) for explains in (_is_invalid, _is_refused, _has_outlasted_close)):
                yield record


def _neighbours(history, record):
    """Return the records that may have been buffered for the same partition at the same time, including `record`."""
    return [
        other
        for other in history.records
        if (other.producer, other.topic) == (record.producer, record.topic)
        and other.partition in (None, record.partition)
        and other.produced_at <= record.finished_at
        and (other.outcome == UNOBSERVED or other.finished_at >= record.produced_at)
    ]


def _is_pipelining_failure(history, record):
    """Manual: "Pipelining adds three rare failures, which max_in_flight_requests=1 avoids"."""
    if history.settings.producer["max_in_flight_requests"] == 1:
        return False
    if record.topic in _subjects(history, record, STATE_LOST):
        return True
    # "A broker that has just lost the producer's state can reject one batch and accept the next."
    is_overtaken = any(each.id > record.id and each.outcome == ACKNOWLEDGED for each in _neighbours(history, record))
    if (
        is_overtaken
        and record.cause == "KielError"
        and record.topic in history.subjects(STATE_LOST, 0, record.finished_at)
    ):
        return True
    follows_failure = any(each.id < record.id and each.outcome != ACKNOWLEDGED for each in _neighbours(history, record))
    return record.outcome == UNCERTAIN and (follows_failure or record.topic in _subjects(history, record, READ_DENIED))


def _has_lost_state(history, record):
    """A producer notices a recreated topic only with its next metadata, which may be long afterwards.

    Each recreation costs it one producer id, so an id that follows two may still predate the notice of the second.
    Manual: "Batches that may already have been written fail with UncertainError".
    """
    losses = [each.start for each in history.conditions if (each.kind, each.subject) == (STATE_LOST, record.topic)]
    asked = [
        each.sent_at for each in history.requests if (each.process, each.api) == (record.producer, "init_producer_id")
    ]
    noticed_at = -math.inf
    for time in losses:
        time = max(time, noticed_at)
        if time <= record.finished_at and has_id_from_before(history, record, time):
            return True
        noticed_at = next((each for each in asked if each > time), time)
    return False


def _cannot_be_retried(history, record):
    """Manual: "If the broker rejects a retry after a disconnect, a timeout or a leader change, the first attempt may
    still have succeeded".
    """
    batch_bytes = sum(each.size + OVERHEAD_BYTES for each in _neighbours(history, record))
    is_rejected = any(batch_bytes > limit for limit in _subjects(history, record, BATCH_LIMIT))
    is_rejected = is_rejected or record.topic in _subjects(history, record, KEY_REQUIRED)
    return record.outcome == UNCERTAIN and (
        is_rejected or _is_large(history, record) or _has_lost_state(history, record)
    )


def _expired_with_older(history, record, timeout):
    """Whether the record failed just as an older one of its topic reached the delivery timeout."""
    return any(
        (older.producer, older.topic) == (record.producer, record.topic)
        and abs(older.produced_at + timeout - record.finished_at) < TOLERANCE_SECONDS
        for older in history.records[: record.id]
    )


def retriable_errors_are_retried(history):
    """Manual: "A record fails with ProduceError after a non-retriable error or delivery_timeout_ms"."""
    timeout = history.settings.producer["delivery_timeout_ms"] / 1000
    for record in _failures(history):
        elapsed = record.finished_at - record.produced_at
        if elapsed > timeout - TOLERANCE_SECONDS:
            yield APPLIED
        elif record.topic in _subjects(history, record, WRITE_DENIED):
            continue
        elif not (_is_pipelining_failure(history, record) or _cannot_be_retried(history, record)):
            text = f"{record} failed after {elapsed:.3f} s, before its delivery timeout of {timeout} s"
            reason = "with an older record" if _expired_with_older(history, record, timeout) else f"({record.cause})"
            yield Violation(f"early failure {reason}", text)


def _shares_time_with_oversized(history, record):
    return any(
        other.producer == record.producer
        and other.produced_at <= record.finished_at
        and (other.outcome == UNOBSERVED or other.finished_at >= record.produced_at - AFTERMATH_SECONDS)
        and _is_oversized(history, other)
        for other in history.records
    )


def only_faults_fail_records(history):
    """In particular, a small record does not fail with an oversized neighbour under a fixed request size limit.

    Its retry must fit into the remaining delivery timeout, so that is not checked for timeouts of a few backoffs.
    Manual: "The smaller records are then sent in the time that they have left".
    """
    is_hasty = history.settings.producer["delivery_timeout_ms"] < MIN_TIMEOUT_FOR_OVERSIZED_MS
    failures = {record.id for record in _failures(history)}
    for record in history.records:
        if record.is_transactional or record.producer == "feed" or _is_large(history, record):
            continue
        if faults_during(history, record.produced_at, record.finished_at):
            continue
        yield APPLIED
        if record.id in failures and not (is_hasty and _shares_time_with_oversized(history, record)):
            if not _has_lost_state(history, record):
                text = f"{record} of {record.size} bytes failed with {record.cause}"
                yield Violation("failure without a fault", text)


def _freezes(history, record):
    """Return the duration of each freeze of the record's producer while the record was unfinished."""
    freezes = [each for each in history.conditions if (each.kind, each.subject) == (FROZEN, record.producer)]
    overlaps = [min(each.end, record.finished_at) - max(each.start, record.produced_at) for each in freezes]
    return [seconds for seconds in overlaps if seconds > 0]


def freezes_expire_no_record(history):
    """Manual: "a block counts as at most a fifth of the timeout". A freeze looks like a blocked event loop."""
    timeout = history.settings.producer["delivery_timeout_ms"] / 1000
    for record in history.records:
        freezes = _freezes(history, record)
        if not freezes:
            continue
        yield APPLIED
        counted = record.finished_at - record.produced_at - sum(max(0, each - timeout / 5) for each in freezes)
        is_early = record.cause == "DeadlineError" and counted < timeout - TOLERANCE_SECONDS
        if is_early and record in _failures(history):
            text = f"{record} expired after {counted:.3f} s of its delivery timeout of {timeout} s"
            yield Violation("expiry during a freeze", text)


def _is_late(history, record, due):
    """Whether the record finished after `due`, apart from a freeze and the CPU time of the records before it."""
    if record.finished_at <= due + TOLERANCE_SECONDS:
        return False
    # A freeze restarts the timeout of the records that the sender has not seen, which are up to a tenth of it old.
    tenth = history.settings.producer["delivery_timeout_ms"] / 10000
    due += sum(seconds + tenth for seconds in _freezes(history, record))
    ahead = sum(due <= each.finished_at <= record.finished_at for each in history.records)
    cpu_seconds = ahead * CLOCK_READINGS_PER_RECORD * history.settings.clock_reading_seconds
    return record.finished_at > due + cpu_seconds + TOLERANCE_SECONDS


def _may_have_merged(history, record, due):
    """Whether the record's producer may have received an acknowledgement while the record waited, before `due`.

    Manual: "Batches merge only while the broker acknowledges records".
    """
    for request, batch in request_trace.batches(history):
        is_acknowledged = request.is_answered and batch.offset is not None
        if request.process != record.producer or not is_acknowledged or request.handled_at > due:
            continue
        others = [history.records[each] for each in batch.record_ids if each is not None]
        was_earlier = any(each.outcome == ACKNOWLEDGED and each.finished_at < record.produced_at for each in others)
        if not was_earlier and record.id not in batch.record_ids:
            return True
    return False


def records_finish_in_time(history):
    """Records of produce_many() finish together, so only those with their own result have a deadline."""
    timeout = history.settings.producer["delivery_timeout_ms"] / 1000
    # Manual: "A record can fail slightly later, because a batch expires with its newest record".
    limit = timeout + timeout / 10 + 2 * history.settings.producer["linger_ms"] / 1000
    for record in history.records:
        elapsed = record.finished_at - record.produced_at
        due = record.produced_at + limit
        yield APPLIED
        if record.outcome == PENDING:
            yield Violation("unresolved Future", f"{record} has no outcome")
        elif record.partition is not None and _is_late(history, record, due):
            if _may_have_merged(history, record, due) and not _is_late(history, record, due + limit):
                continue
            yield Violation("late outcome", f"{record} took {elapsed:.3f} s, with a delivery timeout of {timeout} s")


def fresh_records_are_acknowledged(history):
    for record in history.records:
        if record.is_fresh and not record.is_transactional:
            yield APPLIED
            if not (record.outcome == ACKNOWLEDGED or record.outcome == UNCERTAIN and _has_lost_state(history, record)):
                yield Violation("no recovery", f"{record} followed the faults, but is {record.outcome}: {record.cause}")


def only_a_full_buffer_refuses_records(history):
    """The records that a producer held when try_produce() raised BufferFullError could fill its buffer."""
    for record in (each for each in history.records if each.cause == "BufferFullError"):
        yield APPLIED
        held = sum(
            each.size + OVERHEAD_BYTES + FUTURE_BYTES
            for each in history.records[: record.id]
            if each.producer == record.producer and each.cause != "BufferFullError"
            if each.outcome == UNOBSERVED or each.finished_at >= record.produced_at
        )
        if held < history.settings.producer["buffer_bytes"]:
            yield Violation("buffer space leaked", f"{record} was refused with at most {held} bytes in the buffer")


CHECKS = (
    only_a_full_buffer_refuses_records,
    retriable_errors_are_retried,
    only_faults_fail_records,
    freezes_expire_no_record,
    records_finish_in_time,
    fresh_records_are_acknowledged,
)
