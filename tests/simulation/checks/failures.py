"""Records fail only for a documented reason, and finish in time: docs/producing.rst."""

from tests.simulation.history import (
    ACKNOWLEDGED,
    CLOSING,
    FAILED,
    FAULT,
    PENDING,
    READ_DENIED,
    SIZE_LIMIT,
    STATE_LOST,
    UNCERTAIN,
    UNOBSERVED,
    WRITE_DENIED,
    Violation,
)

# A record's key and headers, and the headers of its batch and request
OVERHEAD_BYTES = 250
# A deadline may be missed by this much in either direction.
TOLERANCE_SECONDS = 0.25


def _subjects(history, record, kind):
    return history.subjects(kind, record.produced_at, record.finished_at)


def _is_oversized(history, record):
    return any(record.size + OVERHEAD_BYTES > limit for limit in _subjects(history, record, SIZE_LIMIT))


def _failures(history):
    """Yield the failed records, except those whose transaction, size or closing producer explains the failure."""
    for record in history.records:
        if record.outcome in (FAILED, UNCERTAIN) and not record.is_transactional:
            if not _is_oversized(history, record) and record.producer not in _subjects(history, record, CLOSING):
                yield record


def _is_pipelining_failure(history, record):
    """Whether the record may have failed in one of the three ways that "Pipelining" lists."""
    if history.settings.producer["max_in_flight_requests"] == 1:
        return False
    if record.topic in _subjects(history, record, STATE_LOST):
        return True
    if record.outcome != UNCERTAIN:
        return False
    return record.topic in _subjects(history, record, READ_DENIED) or any(
        (earlier.producer, earlier.topic) == (record.producer, record.topic)
        and earlier.partition in (None, record.partition)
        and (
            earlier.outcome == UNOBSERVED or earlier.outcome == UNCERTAIN and earlier.finished_at >= record.produced_at
        )
        for earlier in history.records[: record.id]
    )


def _expired_with_older(history, record, timeout):
    """Whether the record failed just as an older one of its topic reached the delivery timeout."""
    return any(
        (older.producer, older.topic) == (record.producer, record.topic)
        and abs(older.produced_at + timeout - record.finished_at) < TOLERANCE_SECONDS
        for older in history.records[: record.id]
    )


def retriable_errors_are_retried(history):
    timeout = history.settings.producer["delivery_timeout_ms"] / 1000
    for record in _failures(history):
        elapsed = record.finished_at - record.produced_at
        if elapsed > timeout - TOLERANCE_SECONDS or record.topic in _subjects(history, record, WRITE_DENIED):
            continue
        if not _is_pipelining_failure(history, record):
            text = f"{record} failed after {elapsed:.3f} s, before its delivery timeout of {timeout} s"
            reason = "with an older record" if _expired_with_older(history, record, timeout) else f"({record.cause})"
            yield Violation(f"early failure {reason}", text)


def only_faults_fail_records(history):
    """In particular, a small record does not fail with an oversized neighbour under a fixed request size limit."""
    for record in _failures(history):
        if not history.subjects(FAULT, 0, record.finished_at):
            yield Violation("failure without a fault", f"{record} of {record.size} bytes failed with {record.cause}")


def records_finish_in_time(history):
    """Records of produce_many() finish together, so only those with their own result have a deadline."""
    timeout = history.settings.producer["delivery_timeout_ms"] / 1000
    for record in history.records:
        elapsed = record.finished_at - record.produced_at
        if record.outcome == PENDING:
            yield Violation("unresolved Future", f"{record} has no outcome")
        elif record.partition is not None and elapsed > timeout + TOLERANCE_SECONDS:
            yield Violation("late outcome", f"{record} took {elapsed:.3f} s, with a delivery timeout of {timeout} s")


def fresh_records_are_acknowledged(history):
    for record in history.records:
        if record.is_fresh and not record.is_transactional and record.outcome != ACKNOWLEDGED:
            yield Violation("no recovery", f"{record} followed the faults, but is {record.outcome}: {record.cause}")


CHECKS = (
    retriable_errors_are_retried,
    only_faults_fail_records,
    records_finish_in_time,
    fresh_records_are_acknowledged,
)
