"""The logs agree with what producers reported: docs/guarantees.rst, "Producers" and "Message ordering"."""

import collections

from tests.simulation.checks.exemptions import faults_during, has_id_from_before, unconfirmed_at_expiry
from tests.simulation.history import (
    ABORTED,
    ACKNOWLEDGED,
    APPLIED,
    BATCH_LIMIT,
    COMMITTED,
    FAILED,
    REQUEST_LIMIT,
    Violation,
    format_ids,
)


def _is_reported(record, log, entry):
    """Whether the entry is at the position that the producer reported. produce_many() reports no position."""
    is_at_offset = record.offset is None or (record.partition, record.offset) == (log.partition, entry.offset)
    return record.outcome == ACKNOWLEDGED and record.topic == log.topic and is_at_offset


def _may_have_disconnected(history, record):
    """Whether a fault or a size limit may have closed a connection or moved a leader by the time of a record."""
    limits = [history.subjects(kind, 0, record.finished_at) for kind in (BATCH_LIMIT, REQUEST_LIMIT)]
    return any(limits) or bool(faults_during(history, 0, record.finished_at + 1))


def _may_be_lost(history, record):
    """Manual: "With required_acks=0, records written during a leader change or disconnect are silently lost"."""
    return history.settings.producer.get("required_acks") == 0 and _may_have_disconnected(history, record)


def _may_be_repeated(history, record):
    """Manual: "The producer is idempotent on Kafka 0.11 and later, so its retries create no duplicates"."""
    return not history.settings.is_idempotent and _may_have_disconnected(history, record)


def acknowledged_records_are_stored(history):
    copies = history.copies()
    for record in history.records:
        if record.outcome != ACKNOWLEDGED or _may_be_lost(history, record):
            continue
        yield APPLIED
        if not copies[record.id]:
            yield Violation("acknowledged record lost", f"{record} is in no log")
        elif not any(_is_reported(record, log, entry) for log, entry in copies[record.id]):
            log, entry = copies[record.id][0]
            yield Violation("wrong offset", f"{record} is at {log} offset {entry.offset}, not at {record.offset}")


def failed_records_are_absent(history):
    """Manual: "Only the commit makes a record visible"."""
    copies = history.copies()
    for record in history.records:
        if record.outcome == FAILED and not record.is_transactional:
            yield APPLIED
            for log, entry in copies[record.id]:
                text = f"{record} failed with {record.cause}, but is at {log} offset {entry.offset}"
                yield Violation(f"failed record stored ({record.cause})", text)


def records_are_stored_once(history):
    """A retry may store a record once more in a recreated topic or a new cluster, but only in the same partition.

    Manual: "A recreated topic has no producer state".
    """
    exempt = unconfirmed_at_expiry(history)
    for record_id, copies in history.copies().items():
        if record_id is None or record_id in exempt or _may_be_repeated(history, history.records[record_id]):
            continue
        yield APPLIED
        visible = [(log, entry) for log, entry in copies if entry.state != ABORTED]
        per_log = collections.Counter(id(log) for log, _ in visible)
        partitions = {(log.topic, log.partition) for log, _ in visible}
        if len(per_log) < len(visible) or len(partitions) > 1:
            positions = " and ".join(f"{log} offset {entry.offset}" for log, entry in visible)
            yield Violation("duplicate record", f"r{record_id} is at {positions}")


def records_keep_call_order(history):
    """No record follows a newer acknowledged record of its producer.

    Ordering relies on the broker's producer state. A new log has none for the ids that producers had before, and they
    request new ids when they notice. Under an old id, only records that this log acknowledged are checked.
    Manual: "The topic then accepts a delayed request that was sent before that".
    """
    exempt = unconfirmed_at_expiry(history)
    for log in history.logs:
        newest = {}
        for entry in log.entries:
            if entry.record_id is None or entry.record_id in exempt or entry.state != COMMITTED:
                continue
            record = history.records[entry.record_id]
            is_reported = _is_reported(record, log, entry)
            is_in_this_log = is_reported and record.offset is not None
            if not is_in_this_log and _may_be_repeated(history, record):
                continue
            if log.created_at and not is_in_this_log and has_id_from_before(history, record, log.created_at):
                continue
            yield APPLIED
            newer = newest.get(record.producer, record)
            if newer.id > record.id:
                text = f"{record} is at {log} offset {entry.offset}, after the newer {newer}"
                yield Violation(f"{record.outcome} record reordered", text)
            elif is_reported:
                newest[record.producer] = record


def _stored_with_contents(history):
    for record_id, copies in history.copies().items():
        if record_id is not None and history.records[record_id].contents is not None:
            for log, entry in copies:
                yield history.records[record_id], log, entry


def records_are_stored_unchanged(history):
    """Splitting, converting and retrying a batch keep each record's key, value, headers and timestamp."""
    for record, _, entry in _stored_with_contents(history):
        yield APPLIED
        stored = entry.contents._replace(timestamp=None) if record.contents.timestamp is None else entry.contents
        if stored != record.contents:
            yield Violation("record changed", f"{record} is stored as {stored}, not as {record.contents}")


def records_go_to_their_partition(history):
    """The application's choice comes first, and otherwise each key has one partition: docs/producing.rst."""
    by_key = {}
    for record, log, _ in _stored_with_contents(history):
        expected = record.chosen_partition
        if expected is None and record.contents.key is not None:
            expected = by_key.setdefault((log.topic, record.contents.key), log.partition)
        if expected is not None:
            yield APPLIED
            if (log.topic, log.partition) != (record.topic, expected):
                yield Violation("wrong partition", f"{record} is in {log}, not in {record.topic}[{expected}]")


def bulk_failures_count_their_records(history):
    copies = history.copies()
    for records, acknowledged, failed in history.bulk_failures:
        yield APPLIED
        kept = sum(bool(copies[each.id]) or _may_be_lost(history, each) for each in records)
        if acknowledged + failed != len(records) or acknowledged > kept:
            text = f"{acknowledged} acknowledged and {failed} failed of {format_ids(each.id for each in records)}"
            yield Violation("wrong count", f"{text}, of which {kept} are stored")


CHECKS = (
    acknowledged_records_are_stored,
    failed_records_are_absent,
    records_are_stored_once,
    records_keep_call_order,
    records_are_stored_unchanged,
    records_go_to_their_partition,
    bulk_failures_count_their_records,
)
