"""A producer's requests obey the invariants in docs/design.rst, "Producers".

Most breaches of these lose a record only together with a rare fault, but every breach shows on the network.
"""

import collections
import math

from tests.simulation import request_trace
from tests.simulation.history import APPLIED, Violation, format_ids
from tests.simulation.request_trace import TRANSACTION_APIS

# Brokers recognize duplicates of this many batches.
MAX_IN_FLIGHT_BATCHES = 5


def _pipelined(history):
    """Yield (Request, Batch, [(Request, Batch)] in flight) for each batch that follows others of its partition."""
    for request, batch in request_trace.batches(history):
        ahead = [(each, its) for each in request.in_flight for its in each.batches if its[:2] == batch[:2]]
        if ahead:
            yield request, batch, ahead


def _describe(request, batch):
    return f"{request.process} sent {format_ids(batch.record_ids)} at {request.sent_at:.3f}"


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
        if len(ahead) >= MAX_IN_FLIGHT_BATCHES:
            yield Violation("too many batches in flight", _describe(request, batch))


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


def transaction_ends_after_its_requests(history):
    """A request that arrived after EndTxn would open another transaction, or hang."""
    for request in history.requests:
        if request.api == "end_txn":
            yield APPLIED
            for each in request.in_flight:
                text = f"{request.process} sent EndTxn at {request.sent_at:.3f}, with {each.api} in flight"
                yield Violation("EndTxn too early", text)


def lost_request_ends_its_epoch(history):
    """After a transaction with an unanswered coordinator request, the next uses a new epoch (KIP-360, Kafka 2.5)."""
    for requests in request_trace.by_process(history).values() if history.settings.kafka != "2.4" else ():
        has_lost_request = False
        ended = None
        for request in requests:
            if request.api == "init_producer_id":
                has_lost_request = False
                ended = None
            elif request.api != "end_txn" and ended is not None and request.producer == ended:
                yield Violation("epoch reused after a lost request", f"{request.process} at {request.sent_at:.3f}")
                break
            elif request.api in TRANSACTION_APIS and not request.is_answered:
                has_lost_request = True
            elif request.api == "end_txn" and request.error is None and has_lost_request:
                yield APPLIED
                has_lost_request = False
                ended = request.producer


CHECKS = (
    pipelining_follows_an_acknowledgement,
    retries_are_sent_alone,
    transaction_ends_after_its_requests,
    lost_request_ends_its_epoch,
)
