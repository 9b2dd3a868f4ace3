"""The logs agree with what producers reported: docs/guarantees.rst, "At least once" and "Message ordering"."""

import collections

from tests.simulation.checks.exemptions import has_id_from_before, unconfirmed_at_expiry
from tests.simulation.history import ABORTED, ACKNOWLEDGED, APPLIED, COMMITTED, FAILED, Violation


def _is_reported(record, log, entry):
    """Whether the entry is at the position that the producer reported. produce_many() reports no position."""
    is_at_offset = record.offset is None or (record.partition, record.offset) == (log.partition, entry.offset)
    return record.outcome == ACKNOWLEDGED and record.topic == log.topic and is_at_offset


def acknowledged_records_are_stored(history):
    copies = history.copies()
    for record in history.records:
        if record.outcome != ACKNOWLEDGED:
            continue
        yield APPLIED
        if not copies[record.id]:
            yield Violation("acknowledged record lost", f"{record} is in no log")
        elif not any(_is_reported(record, log, entry) for log, entry in copies[record.id]):
            log, entry = copies[record.id][0]
            yield Violation("wrong offset", f"{record} is at {log} offset {entry.offset}, not at {record.offset}")


def failed_records_are_absent(history):
    """Transactional records are exempt, because the transaction's outcome decides whether they are visible."""
    copies = history.copies()
    for record in history.records:
        if record.outcome == FAILED and not record.is_transactional:
            yield APPLIED
            for log, entry in copies[record.id]:
                text = f"{record} failed with {record.cause}, but is at {log} offset {entry.offset}"
                yield Violation(f"failed record stored ({record.cause})", text)


def records_are_stored_once(history):
    """A retry may store a record once more in a recreated topic or a new cluster, but only in the same partition."""
    exempt = unconfirmed_at_expiry(history)
    for record_id, copies in history.copies().items():
        if record_id is None or record_id in exempt:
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
            if log.created_at and not is_in_this_log and has_id_from_before(history, record, log.created_at):
                continue
            yield APPLIED
            newer = newest.get(record.producer, record)
            if newer.id > record.id:
                text = f"{record} is at {log} offset {entry.offset}, after the newer {newer}"
                yield Violation(f"{record.outcome} record reordered", text)
            elif is_reported:
                newest[record.producer] = record


CHECKS = (acknowledged_records_are_stored, failed_records_are_absent, records_are_stored_once, records_keep_call_order)
