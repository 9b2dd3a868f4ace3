"""A transactional producer's requests to its transaction coordinator and to group coordinators.

The methods that send requests are generators for ``yield from``. They raise the errors that retrying cannot fix,
and manager.py decides what those mean for the transaction.
"""

import random
from collections.abc import Callable, Mapping
from typing import Any

from tornado import gen

from kiel.cluster import coordinator
from kiel.exc import BrokerConnectionError, BrokerError, DeadlineError, KielError, ProtocolError
from kiel.producing.batch import Identity
from kiel.producing.transactions import state as transaction_state
from kiel.producing.transactions.requests import TransactionRequests, refused_partitions
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP, TRANSACTION
from kiel.protocol.init_producer_id import InitProducerIdRequest
from kiel.runtime import backoff, clock, escaping
lazy from kiel.connection import Connection
lazy from kiel.producing.producer_interface import Committed, Producer
lazy from kiel.producing.sequence_numbers import TransactionalSequenceNumbers
lazy from kiel.producing.transactions.requests import GroupMetadata
lazy from kiel.protocol.add_partitions_to_txn import AddPartitionsToTxnResponse
lazy from kiel.protocol.end_txn import EndTxnRequest, EndTxnResponse
lazy from kiel.protocol.init_producer_id import InitProducerIdResponse
lazy from kiel.protocol.produce import ProduceRequest
lazy from kiel.protocol.schema import Request
lazy from kiel.protocol.txn_offset_commit import TxnOffsetCommitRequest
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP

type MakeRequest = Callable[[Connection], Request]

log = escaping.logger(__name__)

# A dedicated connection, so that in-flight produce requests do not delay coordinator requests.
LANE = "transactions"

# The previous transaction is still completing, which takes a millisecond or more. The backoff starts here and doubles.
_CONCURRENT = "CONCURRENT_TRANSACTIONS"
_CONCURRENT_MS = 0.5

# A coordinator that has lost its controller can return a retriable error forever. Retries look it up at this interval.
LOOK_UP_SECONDS = 5.0

# Seconds after EndTxn: the earliest that an idle broker completes a transaction, and when completion is assumed.
QUICKEST_COMPLETION_SECONDS = 0.0012
COMPLETION_SECONDS = 0.02


class CoordinatorClient:
    """Finds coordinators, and retries requests to them.

    ``has_lost_request`` is set when a request gets no response. It may have been applied, or may still arrive.
    ``lost_bump`` is the Identity in the latest such InitProducerId request, or None.
    """

    def __init__(self, client: Producer, tasks: BackgroundTasks) -> None:
        self._client = client
        self._tasks = tasks
        self.has_lost_request = False
        self.lost_bump: Identity | None = None
        # {(kind, key): broker id}
        self._known: dict[tuple[int, str], int] = {}
        # This outlasts a request, because a transaction may time out before LOOK_UP_SECONDS have passed.
        self._failing_since: dict[tuple[int, str], float] = {}

    def connected(self, kind: int, key: str) -> Connection | None:
        """The Connection to the coordinator if it is ready now, else None."""
        broker_id = self._known.get((kind, key))
        return None if broker_id is None else self._client.cluster.connected(broker_id, LANE)

    def ask(
        self,
        kind: int,
        key: str,
        make: MakeRequest,
        seconds: float,
        is_wanted: Callable[[], bool] = lambda: True,
        may_retry: Callable[[Exception], bool] = lambda error: False,
    ) -> Any:
        """Send ``make(connection)`` to the coordinator and return the response handler's result.

        Non-retriable errors are raised. Others are retried until `seconds` pass or `is_wanted` returns False, which
        raises DeadlineError. Its ``cause`` is a BrokerError only if every attempt received one. `may_retry` sees the
        coordinator's errors, and declares further ones retriable.
        """
        deadline = clock.now() + seconds
        attempt = 0
        unanswered: KielError | None = None
        while True:
            try:
                result = yield from self._ask_once(kind, key, make)
            except KielError as error:
                result = error
            if not isinstance(result, KielError):
                self._failing_since.pop((kind, key), None)
                return result
            if not isinstance(result, BrokerError):
                unanswered = result
            action = transaction_state.verdict(result)
            if action != transaction_state.LOOK_UP and not may_retry(result) and action != transaction_state.RETRY:
                raise result
            failing_since = self._failing_since.setdefault((kind, key), clock.now())
            if action == transaction_state.LOOK_UP or clock.now() >= failing_since + LOOK_UP_SECONDS:
                self._known.pop((kind, key), None)
                del self._failing_since[kind, key]
            pause = self._pause(result, attempt)
            attempt += 1
            if clock.now() + pause > deadline or self._client.cluster.stopped or not is_wanted():
                text = "the request to the coordinator of %s %s timed out: %s"
                raise DeadlineError(text % (coordinator.KINDS[kind], key, result), unanswered or result)
            yield self._tasks.sleep_unless_closed(pause)

    def _ask_once(self, kind: int, key: str, make: MakeRequest) -> Any:
        client = self._client
        broker_id = self._known.get((kind, key))
        if broker_id is None:
            broker_id = yield coordinator.find(client, kind, key, LANE, client.request_timeout_ms)
            if isinstance(broker_id, KielError):
                raise broker_id
            self._known[kind, key] = broker_id
        connection = client.cluster.connected(broker_id, LANE) or (yield client.cluster.connection(broker_id, LANE))
        request = make(connection)
        results = yield client.send({broker_id: request}, lane=LANE)
        if isinstance(results[broker_id], (BrokerConnectionError, ProtocolError)):
            self.has_lost_request = True
            if isinstance(request, InitProducerIdRequest):
                self.lost_bump = Identity(request.producer_id, request.producer_epoch)
        return results[broker_id]

    def _pause(self, error: KielError, attempt: int) -> float:
        if isinstance(error, BrokerError) and error.name == _CONCURRENT:
            return backoff.delay(attempt, _CONCURRENT_MS, self._client.retry_backoff_ms, random.random()) / 1000.0
        return self._tasks.backoff(attempt)


class TransactionCoordinator:
    """What the coordinator knows of a producer and its transaction, and the requests that change it.

    It knows a transaction only once a partition or group has been added; until then, ending it requires no request.
    ``refused`` is {(topic, partition): its error in the latest AddPartitionsToTxn}, and ``end_attempts`` counts the
    transaction's EndTxn requests.

    :param may_send: returns whether the transaction still accepts partitions and offsets
    """

    def __init__(
        self,
        client: Producer,
        tasks: BackgroundTasks,
        sequences: TransactionalSequenceNumbers,
        may_send: Callable[[], bool],
        transactional_id: str,
        timeout_ms: int,
    ) -> None:
        self.refused: dict[TP, KielError] = {}
        self.end_attempts = 0
        self._client = client
        self._sequences = sequences
        self._may_send = may_send
        self._id = transactional_id
        self._requests = TransactionRequests(transactional_id, timeout_ms)
        self._coordinators = CoordinatorClient(client, tasks)
        # Whether the coordinator may know of the transaction
        self._is_known = False
        self._groups: set[str] = set()
        self._ended_at = 0.0

    def _ask(self, make: MakeRequest, is_wanted: Callable[[], bool] = lambda: True) -> Any:
        """Return a generator of the transaction coordinator's response."""
        return self._coordinators.ask(TRANSACTION, self._id, make, self._seconds, is_wanted)

    @property
    def _seconds(self) -> float:
        """The time limit for retries."""
        return self._client.api_timeout_ms / 1000.0

    # -- the producer epoch

    @property
    def needs_new_epoch(self) -> bool:
        if self._sequences.identity is None or self._sequences.recreated or self.must_fence_lost_request:
            return True
        connection = self._coordinators.connected(TRANSACTION, self._id)
        return connection is not None and self._requests.is_outdated(connection)

    @property
    def must_fence_lost_request(self) -> bool:
        """A delayed EndTxn would end the next transaction, and a delayed TxnOffsetCommit would join it."""
        return self._coordinators.has_lost_request and self._requests.can_bump_epoch

    def get_epoch(self) -> Any:
        """Obtain a producer id and epoch, or bump the epoch.

        The coordinator takes a delayed copy of the last bump for a retry, and forgets how the last transaction ended.
        A repeated commit would then look rejected although it had succeeded. Another bump makes such a copy stale.
        With KIP-890, the commit itself does that.
        """
        deadline = clock.now() + self._seconds
        while True:
            previous = self._requests.identity
            response = yield from self._coordinators.ask(
                TRANSACTION, self._id, self._requests.epoch, deadline - clock.now(), lambda: not self._client.closing
            )
            self._take_identity(response)
            if previous is None or previous != self._coordinators.lost_bump or not self._requests.adds_partitions:
                return

    def _take_identity(self, response: InitProducerIdResponse | EndTxnResponse) -> None:
        self._requests.identity = Identity(response.producer_id, response.producer_epoch)
        self._sequences.identity = self._requests.identity
        self._coordinators.has_lost_request = False
        self._sequences.recreated = set()

    # -- a transaction

    def begin(self) -> None:
        """Reset the state for a new transaction, without a request."""
        self._is_known = False
        self._groups = set()
        self.end_attempts = 0
        self._coordinators.has_lost_request = False
        may_be_completing = clock.now() < self._ended_at + COMPLETION_SECONDS
        is_explicit = self._requests.adds_partitions
        self._sequences.begin(is_explicit, may_be_completing and not is_explicit)

    def await_completion(self) -> Any:
        """Wait until the previous transaction has completed.

        A broker that receives the next transaction's requests sooner retries only after 20 ms by default
        (add.partitions.to.txn.retry.backoff.ms).
        """
        since = clock.now() - self._ended_at
        if 0 <= since < QUICKEST_COMPLETION_SECONDS:
            yield gen.sleep(QUICKEST_COMPLETION_SECONDS - since)
        try:
            yield from self._ask(lambda _: self._requests.completion(), self._may_send)
        except KielError as error:
            # If the error matters, the produce response reports it too.
            log.debug("transactional id %s: cannot check whether the last transaction completed: %s", self._id, error)
        self._sequences.resume()

    def mark(self, request: ProduceRequest) -> None:
        """Mark a ProduceRequest as part of the transaction."""
        request.transactional_id = self._id
        request.transaction_version = self._requests.version
        self._is_known = True

    def add_partitions(self) -> Any:
        """Add the partitions that batches wait for."""
        sequences = self._sequences
        tps = sequences.unknown
        sequences.unknown = set()
        self.refused = {}
        request = self._requests.partitions(tps)
        yield from self._register(lambda _: request)
        if sequences.partitions is not None:
            sequences.partitions.update(tps)
        # The accumulator may have marked them unknown again meanwhile.
        sequences.unknown -= tps

    def read_partitions(self, response: AddPartitionsToTxnResponse) -> KielError | None:
        """Return the most severe error of an AddPartitionsToTxnResponse, or None."""
        found = refused_partitions(response)
        if any(errors.lookup(error.code).reaction == errors.REFRESH_METADATA for error in found.values()):
            # No produce request went to these partitions, so nothing else would trigger a metadata refresh.
            self._client.heal_cluster = True
        self.refused = {tp: error for tp, error in found.items() if error.name in transaction_state.PARTITION_ERRORS}
        return transaction_state.decisive(found.values())

    def _register(self, make: MakeRequest) -> Any:
        """Add partitions or a group. Unless the coordinator rejects the request, it now knows the transaction."""
        try:
            yield from self._ask(make, self._may_send)
        except KielError:
            self._is_known = self._is_known or self._coordinators.has_lost_request
            raise
        self._is_known = True

    def commit_offsets(
        self,
        group: str,
        committer: Callable[[], GroupMetadata],
        offsets: Mapping[TP, Committed],
        may_retry: Callable[[Exception], bool],
    ) -> Any:
        """Add the group if necessary, and send the offsets to its coordinator."""
        if self._sequences.is_held:
            yield from self.await_completion()
        if self._requests.adds_partitions and group not in self._groups:
            yield from self._register(lambda _: self._requests.group(group))
            self._groups.add(group)
        yield from self._coordinators.ask(
            GROUP,
            group,
            lambda connection: self._offsets_request(connection, group, committer(), offsets),
            self._seconds,
            self._may_send,
            may_retry,
        )

    def _offsets_request(
        self, connection: Connection, group: str, member: GroupMetadata, offsets: Mapping[TP, Committed]
    ) -> TxnOffsetCommitRequest:
        request = self._requests.offsets(connection, group, member, offsets)
        self._is_known = True
        return request

    def end(self, is_committed: bool) -> Any:
        """Send EndTxn if the coordinator knows the transaction."""
        if self._is_known:
            response = yield from self._ask(lambda _: self._end_request(is_committed))
            if response.producer_id >= 0:
                self._take_identity(response)
            self._ended_at = clock.now()

    def _end_request(self, is_committed: bool) -> EndTxnRequest:
        self.end_attempts += 1
        return self._requests.end(is_committed)
