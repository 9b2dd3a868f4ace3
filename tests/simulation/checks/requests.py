"""A producer's requests obey the invariants in kiel/producing/README.md.

Most breaches of these lose a record only together with a rare fault, but every breach shows on the network.
"""

import collections
import itertools
import math

from tests.simulation import request_trace, situations
from tests.simulation.checks.commits import DELAYED_READ
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.history import ACKNOWLEDGED, APPLIED, FAILED, STATE_LOST, UNCERTAIN, Violation, format_ids
from tests.simulation.request_trace import TRANSACTION_APIS

# Brokers recognize duplicates of this many batches.
MAX_IN_FLIGHT_BATCHES = 5
# A batch's header, and the framing of its codec
BATCH_OVERHEAD_BYTES = 150
# A producer that bumps its epoch right after EndTxn needs at most this long.
BUMP_SECONDS = 0.1
DELAYING_FAULTS = {"delay", "slow_link", "congested_link", "network_partition", "throttling", "freeze"}
DELAYING_FAULTS.update([DELAYED_READ, "dead_host"])


def _pipelined(history):
    """Yield (Request, Batch, [(Request, Batch)] in flight) for each batch that follows others of its partition."""
    for request, batch in request_trace.batches(history):
        ahead = [(each, its) for each in request.in_flight for its in each.batches if its[:2] == batch[:2]]
        if ahead:
            yield request, batch, ahead


def _describe(request, batch):
    return f"{request.process} sent {format_ids(batch.record_ids)} at {request.sent_at:.3f}"


@situations.observed("a batch was sent while another of its partition was in flight")
def _has_pipelined_batch(history):
    return any(_pipelined(history))


def pipelining_follows_an_acknowledgement(history):
    """A leader accepts any first sequence number, so it must know the producer's epoch before batches overlap."""
    confirmed_at = collections.defaultdict(lambda: math.inf)
    for request, batch in request_trace.batches(history):
        if request.is_answered and batch.offset is not None:
            confirmed_at.setdefault((request.process, request.broker, *batch[:3]), request.handled_at)
    for request, batch, ahead in _pipelined(history):
        yield APPLIED
        is_confirmed = confirmed_at[(request.process, request.broker, *batch[:3])] <= request.sent_at
        if not is_confirmed or any(
            (each.broker, its.producer) != (request.broker, batch.producer) for each, its in ahead
        ):
            yield Violation("pipelined before an acknowledgement", _describe(request, batch))
        if len(ahead) >= (MAX_IN_FLIGHT_BATCHES if history.settings.is_idempotent else 1):
            yield Violation("too many batches in flight", _describe(request, batch))


@situations.observed("a batch was split")
def _has_split_batch(history):
    rejected = [set(batch.record_ids) for _, batch in request_trace.batches(history) if batch.offset is None]
    stored = [set(batch.record_ids) for _, batch in request_trace.batches(history) if batch.offset is not None]
    return any(sum(part < whole for part in stored) > 1 for whole in rejected if len(whole) > 1)


situations.logged("a broker rejected single records of a batch", "INVALID_RECORD")


def requests_respect_their_limits(history):
    """Only a single record may exceed batch_bytes. Compression can add a few bytes to a batch."""
    limits = history.settings.producer
    for request in (each for each in history.requests if each.batches and not history.jobs):
        yield APPLIED
        for batch in request.batches:
            most_bytes = min(limits["batch_bytes"], limits.get("max_request_bytes", math.inf)) + BATCH_OVERHEAD_BYTES
            if len(batch.record_ids) > (limits["batch_size"] if batch.size <= most_bytes else 1):
                yield Violation("batch too large", f"{_describe(request, batch)}, in {batch.size} bytes")
        size = sum(batch.size - BATCH_OVERHEAD_BYTES for batch in request.batches)
        if size > limits.get("max_request_bytes", math.inf):
            yield Violation("request too large", f"{request.process} sent {size} bytes at {request.sent_at:.3f}")
        ahead = [each for each in request.in_flight if (each.api, each.connection) == ("produce", request.connection)]
        if len(ahead) >= limits["max_in_flight_requests"]:
            yield Violation("too many requests in flight", f"{request.process} at {request.sent_at:.3f}")


def retries_are_sent_alone(history):
    first_attempts = {}
    for request, batch in request_trace.batches(history):
        first_attempts.setdefault((request.process, *batch[:5]), request)

    def is_retry(request, batch):
        return first_attempts[(request.process, *batch[:5])] is not request

    if any(is_retry(*each) for each in request_trace.batches(history)):
        yield APPLIED
    for request, batch, ahead in _pipelined(history):
        if any(is_retry(*each) for each in [(request, batch), *ahead]):
            yield Violation("retry pipelined", _describe(request, batch))


def batches_use_verified_ids(history):
    """Every cluster issues the same producer ids, so a producer must notice a new cluster before it sends a batch."""
    for request, batch in request_trace.batches(history):
        if batch.producer[0] >= 0:
            yield APPLIED
            if not request.is_verified:
                yield Violation("batch on an unverified connection", _describe(request, batch))
            if not request.has_issued_id:
                yield Violation("producer id of another cluster", _describe(request, batch))


def _record_batches(history):
    """Return an idempotent producer's batches, if each record id has one produce() call. process() resends output."""
    return [] if history.jobs or not history.settings.is_idempotent else request_trace.batches(history)


def _shares_sequence(part, whole):
    return part[:4] == whole[:4] and set(part.record_ids) < set(whole.record_ids)


def batches_in_doubt_keep_their_sequence(history):
    """A batch that was stored or got no response is retried unchanged, and never fails definitely.

    A part of it may take its sequence number. If that is acknowledged, the batch and its successors were never stored.
    """
    in_doubt = {}
    for request, batch in _record_batches(history):
        earlier = [in_doubt[each] for each in batch.record_ids if each in in_doubt]
        if earlier:
            yield APPLIED
            if not all(batch[:5] == each[:5] or _shares_sequence(batch, each) for each in earlier):
                yield Violation("batch in doubt renumbered", _describe(request, batch))
        is_acknowledged = batch.offset is not None and request.is_answered
        if is_acknowledged and any(_shares_sequence(batch, each) for each in in_doubt.values()):
            for record_id, each in list(in_doubt.items()):
                if each[:3] == batch[:3] and each.sequence >= batch.sequence:
                    del in_doubt[record_id]
        if batch.offset is not None or not request.is_answered:
            in_doubt.update(dict.fromkeys(batch.record_ids, batch))
    for record in (history.records[each] for each in in_doubt):
        if record.outcome == FAILED and not record.is_transactional:
            yield Violation("batch in doubt failed definitely", f"{record} failed with {record.cause}")


def _by_partition(history):
    """Return a list of (Request, Batch) for each non-transactional producer and partition."""
    found = collections.defaultdict(list)
    for request, batch in _record_batches(history):
        if request.transactional_id is None:
            found[request.process, batch.topic, batch.partition].append((request, batch))
    return found.values()


def _fences(batch, older):
    return batch.producer[0] == older.producer[0] and batch.producer > older.producer


def uncertain_failure_bumps_the_epoch(history):
    """New batches then have a higher epoch of the same producer id, which makes the broker reject a delayed request."""
    for sent in _by_partition(history):
        for index, (request, batch) in enumerate(sent):
            record = history.records[batch.record_ids[-1]]
            # A batch that has expired may have been rejected every time, or may still be acknowledged.
            is_resolved = request.is_answered and (batch.offset is not None or record.cause == "DeadlineError")
            if record.outcome != UNCERTAIN or is_resolved:
                continue
            if any(record.id in its.record_ids for _, its in sent[index + 1 :]):
                continue
            new = (each for each in sent if history.records[each[1].record_ids[0]].produced_at > record.finished_at)
            for next_request, successor in itertools.islice(new, 1):
                if not history.subjects(STATE_LOST, 0, next_request.sent_at):
                    yield APPLIED
                    # An older record may have been stored under the new epoch first.
                    stored = [
                        its for each, its in sent if each.sent_at < next_request.sent_at and its.offset is not None
                    ]
                    if not any(_fences(each, batch) for each in [successor, *stored]):
                        yield Violation("uncertain batch not fenced", _describe(next_request, successor))


def _was_sent_before(sent, first, second):
    """Whether the records of `first` preceded `second` under the epoch of `second`."""
    same_epoch = [batch for _, batch in sent if batch.producer == second.producer]
    return first.record_ids < second.record_ids and any(
        set(first.record_ids) <= set(each.record_ids) for each in same_epoch
    )


def old_epoch_resolves_first(history):
    """A batch of a new epoch would make the broker reject the retries of the old one.

    A batch that the broker rejected may take the new epoch before its in-doubt successors, which then fail.
    """
    for sent in _by_partition(history):
        for (_, previous), (request, batch) in zip(sent, sent[1:]):
            if previous.producer[0] == batch.producer[0] and previous.producer != batch.producer:
                if not history.subjects(STATE_LOST, 0, request.sent_at):
                    yield APPLIED
                    if batch.producer < previous.producer and not _was_sent_before(sent, previous, batch):
                        yield Violation("batch of an older epoch", _describe(request, batch))


def results_keep_batch_order(history):
    newest = {}
    for record in history.records:
        if record.outcome == ACKNOWLEDGED and record.offset is not None:
            key = record.producer, record.topic, record.partition
            older = newest.get(key)
            newest[key] = record
            if older is not None:
                yield APPLIED
                if record.finished_at < older.finished_at:
                    yield Violation("results out of order", f"{record} was acknowledged before {older}")


def transaction_ends_after_its_requests(history):
    """A request that arrived after EndTxn would open another transaction, or hang."""
    for request in history.requests:
        if request.api == "end_txn":
            yield APPLIED
            for each in request.in_flight:
                text = f"{request.process} sent EndTxn at {request.sent_at:.3f}, with {each.api} in flight"
                yield Violation("EndTxn too early", text)


def _is_bump_late(history, end, bump):
    """Whether a delayed request had time to open a transaction, in which the bump would fence its own producer."""
    deadline = end.handled_at + BUMP_SECONDS
    if bump.connection != end.connection or DELAYING_FAULTS & set(faults_during(history, end.handled_at, deadline)):
        return False
    return history.settings.kafka != "4" and bump.sent_at > deadline


def lost_request_ends_its_epoch(history):
    """After a transaction with an unanswered coordinator request, the next uses a new epoch (KIP-360).

    Manual: "Before Kafka 2.5, a transactional producer cannot bump its epoch".
    """
    for requests in request_trace.by_process(history).values() if history.settings.kafka != "2.4" else ():
        has_lost_request = False
        ended = None
        for request in requests:
            if request.api == "init_producer_id":
                if ended is not None and _is_bump_late(history, ended, request):
                    yield Violation("epoch bumped late", f"{request.process} at {request.sent_at:.3f}")
                has_lost_request = False
                ended = None
            elif request.api != "end_txn" and ended is not None and request.producer == ended.producer:
                yield Violation("epoch reused after a lost request", f"{request.process} at {request.sent_at:.3f}")
                break
            elif request.api in TRANSACTION_APIS and not request.is_answered:
                has_lost_request = True
            elif request.api == "end_txn" and has_lost_request and not (request.error or request.has_received_error):
                yield APPLIED
                has_lost_request = False
                ended = request


def lost_bump_is_repeated(history):
    """Without KIP-890, no transaction uses the epoch that a delayed copy of an unanswered bump would return."""
    for requests in request_trace.by_process(history).values() if history.settings.kafka == "3.9" else ():
        for bump in requests:
            if bump.api != "init_producer_id" or bump.is_answered or bump.error or bump.producer in (None, (-1, -1)):
                continue
            later = (each for each in requests if each.api in TRANSACTION_APIS and each.sent_at > bump.sent_at)
            for request in itertools.islice(later, 1):
                if not history.subjects(STATE_LOST, 0, request.handled_at):
                    yield APPLIED
                    if request.producer == (bump.producer[0], bump.producer[1] + 1):
                        yield Violation("epoch of a lost bump used", f"{request.process} at {request.sent_at:.3f}")


CHECKS = (
    requests_respect_their_limits,
    pipelining_follows_an_acknowledgement,
    retries_are_sent_alone,
    batches_use_verified_ids,
    batches_in_doubt_keep_their_sequence,
    uncertain_failure_bumps_the_epoch,
    old_epoch_resolves_first,
    results_keep_batch_order,
    transaction_ends_after_its_requests,
    lost_request_ends_its_epoch,
    lost_bump_is_repeated,
)
