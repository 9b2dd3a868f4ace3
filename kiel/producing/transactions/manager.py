"""Begins, commits and aborts a producer's transactions, driving the state machine in state.py.

Operations run one at a time. coordinator.py sends their requests; this module decides when, and what a
failure means for the transaction.

A ``gen.coroutine`` runs the undecorated generator methods with ``yield from``.
"""

from collections.abc import Callable, Mapping
from typing import Any

from tornado import gen, locks
lazy from tornado.concurrent import Future

from kiel.exc import (
    BrokerError,
    ClosedError,
    ConfigurationError,
    DeadlineError,
    KielError,
    TransactionAbortedError,
    UncertainError,
    UsageError,
)
from kiel.producing.transactions import state as transaction_state
from kiel.producing.transactions.coordinator import TransactionCoordinator
from kiel.producing.transactions.requests import EpochBumpUnsupportedError
from kiel.runtime import clock, escaping, futures
lazy from kiel.producing.producer_interface import Committed, Producer
lazy from kiel.producing.sender import Sender
lazy from kiel.producing.sequence_numbers import TransactionalSequenceNumbers
lazy from kiel.producing.transactions.requests import GroupMetadata
lazy from kiel.protocol.produce import ProduceRequest
lazy from kiel.runtime.background_tasks import BackgroundTasks
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# Abort after this fraction of transaction_timeout_ms, so that the abort completes before the coordinator's timeout.
TIMEOUT_FRACTION = 0.9

_UNKNOWN = "UNKNOWN_SERVER_ERROR"

# A commit may have succeeded despite these. The second can come from a coordinator lookup after a lost response.
_UNCERTAIN = _UNKNOWN, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"

# The only responses to a repeated commit that prove that no earlier attempt succeeded
_NOT_COMMITTED = "INVALID_TXN_STATE", "TRANSACTION_ABORTABLE"

_TIMEOUT_REFUSED = "INVALID_TRANSACTION_TIMEOUT"

_SEQUENCES_LOST = "a batch has an unknown outcome, or the cluster was replaced"


class TransactionManager:
    """Runs one producer's transactions. ``machine`` is its TransactionState, and ``coordinator`` sends the requests.

    :param client: the Producer
    :param tasks: its BackgroundTasks
    :param sequences: its TransactionalSequenceNumbers
    :param sender: its Sender
    :param flush: returns a generator that waits until every accepted record is acknowledged or has failed
    """

    def __init__(
        self,
        client: Producer,
        tasks: BackgroundTasks,
        sequences: TransactionalSequenceNumbers,
        sender: Sender,
        flush: Callable[[], Any],
        transactional_id: str,
        timeout_ms: int,
    ) -> None:
        self.machine = transaction_state.TransactionState(transactional_id)
        self._client = client
        self._tasks = tasks
        self._sequences = sequences
        self._sender = sender
        self._flush = flush
        self._id = transactional_id
        self._timeout_ms = timeout_ms
        self.coordinator = TransactionCoordinator(
            client, tasks, sequences, self._may_send, transactional_id, timeout_ms
        )
        self._lock = locks.Lock()
        self._alarm = clock.Alarm(lambda: client.loop, self._timed_out)
        self._is_timed = False
        self._is_adding = False
        # Futures of requests that belong to the transaction; some may have completed
        self._in_flight: list[Future[None]] = []

    @property
    def is_closing(self) -> bool:
        """Whether the producer is closing, or has closed."""
        return self._client.closing

    @property
    def _is_between_transactions(self) -> bool:
        return self.machine.state in ("new", "ready")

    # -- beginning

    @gen.coroutine
    def prepare(self) -> Any:
        """Obtain a producer id and epoch. This fences the previous producer and aborts its transaction."""
        with (yield self._lock.acquire()):
            yield from self._prepare()

    def _prepare(self) -> Any:
        machine = self.machine
        if machine.state == "abortable":
            # The last abort was not confirmed.
            yield from self._abort()
            if machine.state == "abortable":
                text = "transactional id %s: the coordinator has not confirmed the previous abort; retry later"
                raise DeadlineError(text % self._id)
        if machine.state == "ready" and self.coordinator.needs_new_epoch:
            machine.move("epoch of no use")
        if machine.state == "new":
            yield from self._get_epoch()
        error = machine.error()
        if machine.state == "fenced" and error is not None:
            raise error

    @gen.coroutine
    def _fence_lost_request(self) -> Any:
        """Bump the epoch as soon as the transaction has ended.

        The next begin() may be too late: a delayed AddPartitionsToTxn or AddOffsetsToTxn opens an empty transaction,
        and without KIP-890 the coordinator fences a producer that bumps its epoch during a transaction.
        """
        with (yield self._lock.acquire()):
            if self._is_between_transactions and not self._client.closing:
                try:
                    yield from self._prepare()
                except KielError as error:
                    # The next begin() retries the bump, and raises its error.
                    log.debug("transactional id %s: cannot bump the producer epoch: %s", self._id, error)

    def _get_epoch(self) -> Any:
        try:
            yield from self.coordinator.get_epoch()
        except KielError as error:
            is_fenced = transaction_state.verdict(error) == transaction_state.FENCED
            if is_fenced or isinstance(error, EpochBumpUnsupportedError):
                self.machine.fence(error)
                return
            if isinstance(error, BrokerError) and error.name == _TIMEOUT_REFUSED:
                text = "transaction_timeout_ms=%d exceeds the brokers' transaction.max.timeout.ms; lower it"
                raise ConfigurationError(text % self._timeout_ms)
            if self._client.closing and isinstance(error, DeadlineError):
                raise ClosedError("the producer was closed while it waited for its transaction coordinator")
            raise
        self.machine.move("epoch given")

    def begin(self) -> Any:
        """Begin a transaction. This sends requests only to recover from the previous one."""
        with (yield self._lock.acquire()):
            self._client.check_usable()
            yield from self._prepare()
            self._client.check_usable()
            self.machine.move("begun")
            self._is_timed = False
            self.coordinator.begin()

    def _start_timeout(self) -> None:
        """Start the transaction timeout, just before the coordinator starts its own."""
        if not self._is_timed:
            self._is_timed = True
            self._alarm.set_in(self._timeout_ms * TIMEOUT_FRACTION / 1000.0)

    def _timed_out(self) -> None:
        """Abort before the coordinator does, which would fence this producer."""
        cause = transaction_state.overdue(self._timeout_ms)
        if self.fail(cause):
            log.warning("transactional id %s: aborting: %s", self._id, cause)
        if self.machine.state == "abortable":
            self._tasks.spawn(self._abort_after_timeout())

    # -- records and offsets

    def check_open(self) -> None:
        """Raise unless a record can be produced now."""
        self.machine.check_open()

    def fail(self, cause: BaseException) -> bool:
        """Record an abortable error. Return whether it is the transaction's first."""
        is_first = self.machine.fail(cause)
        if is_first:
            # Fail unsent records now, so that their callers stop waiting.
            self._sender.drop(self.machine.error())
        return is_first

    def record_failed(self, cause: KielError) -> KielError:
        """Fail the transaction because a record failed. Return the cause to report for that record."""
        self.fail(cause)
        error = self.machine.error()
        return error if error is not None and transaction_state.is_transaction_error(cause) else cause

    def _failed(self, error: KielError) -> None:
        """Handle a non-retriable error from a coordinator request."""
        if not self.machine.is_at_risk:
            # The error is stale: the transaction was aborted meanwhile, for example after the process stalled.
            return
        if transaction_state.verdict(error) == transaction_state.FENCED:
            self.machine.fence(error)
            self._sender.drop(self.machine.error())
        else:
            if transaction_state.requires_new_epoch(error):
                self._sequences.identity = None
            self.fail(error)

    def mark(self, request: ProduceRequest) -> None:
        """Mark a ProduceRequest as part of the transaction."""
        self.coordinator.mark(request)
        self._start_timeout()

    def tend(self, lacks_connection: bool) -> None:
        """Unblock waiting batches: add their partitions, or wait for the previous transaction to complete."""
        if lacks_connection and self._may_send():
            self._start_timeout()
        if self._sequences.lacks_identity and self._may_send():
            recreated = self._sequences.recreated
            reason = "topic %s was recreated" % min(recreated) if recreated else _SEQUENCES_LOST
            self.fail(KielError("%s; retry the transaction" % reason))
        if self._sequences.unknown and not self._is_adding and self._may_send():
            self._tasks.spawn(self.note(self._unblock()))

    def note(self, future: Future[None]) -> Future[None]:
        """Make commit and abort wait for a Future."""
        self._in_flight = [each for each in self._in_flight if not each.done()] + [future]
        return future

    def _await_all(self) -> Any:
        """Wait for all in-flight requests: one that arrived after EndTxn would start another transaction."""
        yield from self._flush()
        while not all(each.done() for each in self._in_flight):
            yield futures.ended(self._in_flight)
        self._in_flight = []

    @gen.coroutine
    def _unblock(self) -> Any:
        self._is_adding = True
        try:
            if self._sequences.is_held:
                yield from self.coordinator.await_completion()
            else:
                yield from self._add_partitions()
        finally:
            self._is_adding = False
            self._sender.schedule()

    def _add_partitions(self) -> Any:
        self._start_timeout()
        try:
            yield from self.coordinator.add_partitions()
        except KielError as error:
            for tp, own in self.coordinator.refused.items():
                # Only this partition's records get its error.
                self._sender.refuse(tp, own)
            self._failed(error)

    def _may_send(self) -> bool:
        return self.machine.state in ("open", "committing")

    def commit_offsets(
        self,
        group: str,
        committer: Callable[[], GroupMetadata],
        offsets: Mapping[TP, Committed],
        may_retry: Callable[[Exception], bool],
    ) -> Future[None]:
        """Add {(topic, partition): Committed} to the transaction. `committer` returns the member for each attempt."""
        return self.note(self._commit_offsets(group, committer, offsets, may_retry))

    @gen.coroutine
    def _commit_offsets(
        self,
        group: str,
        committer: Callable[[], GroupMetadata],
        offsets: Mapping[TP, Committed],
        may_retry: Callable[[Exception], bool],
    ) -> Any:
        self.check_open()
        self._start_timeout()
        try:
            yield from self.coordinator.commit_offsets(group, committer, offsets, may_retry)
        except ClosedError as error:
            self.fail(error)
            raise
        except UsageError:
            raise
        except KielError as error:
            self._failed(error)
            raise self.machine.error() or error

    # -- ending

    def commit(self) -> Any:
        """Commit the records and offsets, or raise the reason for the failure.

        Raises UncertainError if the coordinator does not respond in time; another call resolves the outcome.
        """
        with (yield self._lock.acquire()):
            machine = self.machine
            if machine.state == "open":
                machine.move("committing")
                yield from self._await_all()
            elif machine.state == "in doubt":
                machine.move("committing")
            if machine.state == "committing":
                yield from self._end(True)
            if machine.state == "abortable":
                yield from self._abort()
            error = machine.error()
            machine.forget()
            if error is not None:
                raise error

    @gen.coroutine
    def abort(self) -> Any:
        """Abort the transaction, if there is one."""
        with (yield self._lock.acquire()):
            yield from self._abort()
            self.machine.forget()

    @gen.coroutine
    def close(self) -> Any:
        """Abort any transaction because the producer is closing, and keep that cause for its owner."""
        if self._is_between_transactions:
            # A closing producer begins no transaction, so it need not wait for an epoch bump.
            return
        with (yield self._lock.acquire()):
            self.fail(ClosedError("the producer was closed"))
            yield from self._abort()

    @gen.coroutine
    def _abort_after_timeout(self) -> Any:
        with (yield self._lock.acquire()):
            yield from self._abort()

    def _abort(self) -> Any:
        machine = self.machine
        if machine.state not in ("open", "abortable"):
            return
        error = machine.error() or TransactionAbortedError("the application aborted it")
        machine.move("aborting")
        self._sender.drop(error)
        try:
            yield from self._await_all()
        finally:
            self._sender.drop(None)
        if machine.state == "aborting":
            yield from self._end(False)

    def _end(self, is_committed: bool) -> Any:
        """End the transaction, and apply the outcome to the state machine."""
        self.stop()
        try:
            yield from self.coordinator.end(is_committed)
        except KielError as error:
            self._end_failed(is_committed, error)
        else:
            self.machine.move("ended")
        if self.coordinator.must_fence_lost_request:
            self._tasks.spawn(self._fence_lost_request())

    def _end_failed(self, is_committed: bool, error: KielError) -> None:
        """Handle a failed EndTxn. Raise UncertainError if the commit may have succeeded."""
        is_certain = isinstance(error, BrokerError) and error.name not in _UNCERTAIN
        # The transaction may still be open, and an epoch bump would then fence this producer.
        may_be_open = isinstance(error, DeadlineError) or getattr(error, "name", None) == _UNKNOWN
        # A cluster that has replaced the producer id's own cannot know what became of an earlier attempt.
        is_not_committed = getattr(error, "name", None) in _NOT_COMMITTED and self._sequences.identity is not None
        if may_be_open or is_committed and not is_certain:
            self.machine.move("unanswered")
            if is_committed:
                raise UncertainError(error)
            log.warning("transactional id %s: abort not confirmed; the next begin() retries it: %s", self._id, error)
        elif transaction_state.verdict(error) == transaction_state.FENCED:
            self.machine.fence(error)
        elif is_committed and self.coordinator.end_attempts > 1 and not is_not_committed:
            # Retrying cannot reveal the outcome, so UncertainError would make the application loop forever.
            self.machine.fence(transaction_state.outcome_lost(error))
        elif is_committed:
            self.machine.fail(error)
        else:
            log.warning("transactional id %s: the abort failed; continuing under a new epoch: %s", self._id, error)
            self.machine.move("refused")

    def stop(self) -> None:
        """Cancel the transaction timeout."""
        self._alarm.stop()
