"""Transactions are atomic under read_committed, and transform their input exactly once: docs/transactions.rst."""

import collections
import math

from tests.simulation.history import APPLIED, COMMITTED, LATE_END_TXN, OPEN, UNCERTAIN, Violation, format_ids


def _is_unprotected(history, transaction):
    """Before Kafka 2.5, a producer cannot bump its epoch, so a delayed EndTxn can end its next transaction.

    Manual: "A commit or abort that arrives after its own retry can end the next transaction early".
    """
    # An abort can outlast the application's block, but not the beginning of the next transaction with records.
    successors = (
        each.records[0].produced_at
        for each in history.transactions[transaction.id + 1 :]
        if each.transactional_id == transaction.transactional_id and each.records
    )
    late = history.subjects(LATE_END_TXN, transaction.began_at, next(successors, math.inf))
    return history.settings.kafka == "2.4" and transaction.transactional_id in late


def transactions_are_atomic(history):
    copies = history.copies()
    for transaction in history.transactions:
        if not transaction.records or _is_unprotected(history, transaction):
            continue
        yield APPLIED
        visible = []
        missing = []
        for record in transaction.records:
            if any(entry.state == COMMITTED for _, entry in copies[record.id]):
                visible.append(record.id)
            # Manual: "still commits, without the records that were deleted".
            elif not any(log.is_deleted and entry.state == OPEN for log, entry in copies[record.id]):
                missing.append(record.id)
        if transaction.outcome == COMMITTED:
            is_atomic = not missing
        elif transaction.outcome == UNCERTAIN:
            is_atomic = not (visible and missing)
        else:
            is_atomic = not visible
        if not is_atomic:
            text = (
                f"{transaction} shows {format_ids(visible) or 'nothing'} and lacks {format_ids(missing) or 'nothing'}"
            )
            yield Violation(f"{transaction.outcome} transaction torn", text)


def input_is_transformed_once(history):
    if history.settings.workload not in ("transform", "manual-transform"):
        return
    entries = [entry for log in history.logs for entry in log.entries if entry.state == COMMITTED]
    records = [history.records[entry.record_id] for entry in entries]
    outputs = collections.Counter(record.source for record in records)
    for record in records:
        yield APPLIED
        if record.source is None and record.id not in history.filtered and outputs[record.id] != 1:
            kind = "input transformed twice" if outputs[record.id] else "input not transformed"
            yield Violation(kind, f"{record} has {outputs[record.id]} committed outputs")


def offsets_commit_with_their_output(history):
    """When the group's offset passes an input record, its output is in a transaction that commits."""
    if history.settings.workload not in ("transform", "manual-transform"):
        return
    committed = [entry for log in history.logs for entry in log.entries if entry.state == COMMITTED]
    outputs = [history.records[entry.record_id] for entry in committed]
    produced_at = {record.source: record.produced_at for record in reversed(outputs)}
    entries = {(log.topic, log.partition): log.entries for log in history.logs}
    for commit in history.group_commits:
        yield APPLIED
        for entry in entries[commit.topic, commit.partition]:
            is_passed = entry.offset < commit.offset and entry.record_id not in history.filtered
            if is_passed and produced_at.get(entry.record_id, math.inf) > commit.time:
                text = f"{commit.process} passed r{entry.record_id} at {commit.time:.3f}"
                yield Violation("input committed without output", text)


CHECKS = (transactions_are_atomic, offsets_commit_with_their_output, input_is_transformed_once)
