"""Begins and ends a producer's transactions: it does what the table in transactions.py has words for.

One thing is done at a time. A transaction is open for its coordinator once it has heard of anything in it: before that
there is nothing to end there.
"""
import logging

from tornado import gen, locks

from kiel import clock, futures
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
from kiel.producing import transaction_state
from kiel.producing.batch import Identity
from kiel.producing.coordinators import Coordinators
from kiel.producing.transaction_requests import NoWayBackError, TransactionRequests, refused_partitions
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP, TRANSACTION

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Optional, Set, Tuple  # noqa: F401

    from kiel.producing.sequences import TransactionalSequences  # noqa: F401
    from kiel.producing.transaction_requests import CommittingMember  # noqa: F401

log = logging.getLogger(__name__)

# So much of transaction_timeout_ms may pass: the coordinator's word that it is aborted has to be there before the rest.
SHARE_OF_TIMEOUT = 0.9

# After these a commit may have been made: the latter may come from a look-up of the coordinator, after a lost answer.
_UNCERTAIN = "UNKNOWN_SERVER_ERROR", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"

# The only responses to a repeated commit that prove that no earlier attempt succeeded
_NOT_COMMITTED = "INVALID_TXN_STATE", "TRANSACTION_ABORTABLE"

# Whether a transaction is complete is asked no sooner after its end than that takes on a broker at rest, and not at all
# when it has surely happened.
QUICKEST_COMPLETION_SECONDS, COMPLETION_SECONDS = 0.0012, 0.02

_TIMEOUT_REFUSED = "INVALID_TRANSACTION_TIMEOUT"


class TransactionManager(object):
    """:param client: the Producer, whose ``send`` it uses
    :param tasks: its Tasks
    :param numbering: gives its batches their numbers
    :param sender: sends them
    :param flush: gives a Future of the time when nothing that was produced is left to be sent or acknowledged

    ``machine`` is where the transaction is: a Transactions.
    """

    def __init__(self, client, tasks, sequences, sender, flush, transactional_id, timeout_ms):
        # type: (Any, Any, TransactionalSequences, Any, Callable[[], Any], str, int) -> None
        self.machine = transaction_state.TransactionState(transactional_id)
        self._client, self._tasks, self._sequences, self._sender, self._flush = client, tasks, sequences, sender, flush
        self._id, self._timeout_ms = transactional_id, timeout_ms
        self._requests = TransactionRequests(transactional_id, timeout_ms)
        self._coordinators = Coordinators(client, tasks)
        self._lock = locks.Lock()
        self._alarm = None  # type: Any
        # Whether the coordinator may have heard of anything in the transaction
        self._is_known, self._is_timed, self._ended_at = False, False, 0.0
        self._end_attempts = 0
        self._groups = set()  # type: Set[str]
        self._adding = None  # type: Any
        # Futures of requests that belong to the transaction
        self._in_flight = set()  # type: Set[Any]
        # {(topic, partition): the error with which the coordinator has refused it last}
        self._refused = {}  # type: Dict[Tuple[str, int], KielError]

    def _ask(self, make, is_wanted=lambda: True):
        # type: (Callable[[Any], Any], Callable[[], bool]) -> Any
        """A Future of what the transaction's coordinator answers."""
        return self._coordinators.ask(TRANSACTION, self._id, make, self._seconds, is_wanted)

    @property
    def _seconds(self):
        # type: () -> float
        """How long it is gone on trying."""
        seconds = self._client.api_timeout_ms / 1000.0  # type: float
        return seconds

    @property
    def is_closing(self):
        # type: () -> bool
        """Whether the producer is closing, or has closed."""
        closing = self._client.closing  # type: bool
        return closing

    # -- beginning

    @gen.coroutine
    def prepare(self):
        # type: () -> Any
        """Have all that it takes to begin. Who had the transactional id before is fenced, its transaction aborted."""
        with (yield self._lock.acquire()):
            yield self._prepare()

    @gen.coroutine
    def _prepare(self):
        # type: () -> Any
        machine = self.machine
        if machine.state == "doomed":
            # It wasn't heard that it is aborted.
            yield self._abort()
            if machine.state == "doomed":
                text = "transactional id %s: the coordinator has not confirmed the previous abort; retry later"
                raise DeadlineError(text % self._id)
        if machine.state == "ready" and (self._sequences.identity is None or self._has_new_version()):
            machine.move("epoch of no use")
        if machine.state == "new":
            yield self._get_epoch()
        error = machine.error()
        if machine.state == "fenced" and error is not None:
            raise error

    def _has_new_version(self):
        # type: () -> bool
        connection = self._coordinators.connected(TRANSACTION, self._id)
        return connection is not None and self._requests.is_outdated(connection)

    @gen.coroutine
    def _get_epoch(self):
        # type: () -> Any
        try:
            response = yield self._ask(self._requests.epoch, lambda: not self._client.closing)
        except KielError as error:
            if transaction_state.verdict(error) == transaction_state.FENCED or isinstance(error, NoWayBackError):
                self.machine.fence(error)
                return
            if isinstance(error, BrokerError) and error.name == _TIMEOUT_REFUSED:
                text = "transaction_timeout_ms=%d exceeds the brokers' transaction.max.timeout.ms; lower it"
                raise ConfigurationError(text % self._timeout_ms)
            raise
        self._take_identity(response)
        self.machine.move("epoch given")

    def _take_identity(self, response):
        # type: (Any) -> None
        self._requests.identity = self._sequences.identity = Identity(response.producer_id, response.producer_epoch)

    @gen.coroutine
    def begin(self):
        # type: () -> Any
        """Begin a transaction; no request is sent for that, but where the last one went wrong."""
        with (yield self._lock.acquire()):
            self._client.check_usable()
            yield self._prepare()
            self._client.check_usable()
            self.machine.move("begun")
            self._is_known, self._is_timed, self._groups = False, False, set()
            self._end_attempts = 0
            may_be_completing = clock.now() < self._ended_at + COMPLETION_SECONDS
            is_explicit = self._requests.are_partitions_told
            self._sequences.begin(is_explicit, may_be_completing and not is_explicit)

    def _start_clock(self):
        # type: () -> None
        """The coordinator is about to hear of the transaction: its time begins."""
        if not self._is_timed:
            self._is_timed = True
            if self._alarm is None:
                self._alarm = clock.Alarm(self._client.loop, self._overdue)
            self._alarm.set(clock.now() + self._timeout_ms * SHARE_OF_TIMEOUT / 1000.0)

    def _overdue(self):
        # type: () -> None
        """Abort it before its coordinator does: that would fence this producer."""
        cause = transaction_state.overdue(self._timeout_ms)
        if self.fail(cause):
            log.warning("transactional id %s: aborting: %s", self._id, cause)
        if self.machine.state == "doomed":
            self._tasks.spawn(self._abort_overdue())

    # -- what belongs to it

    def check_open(self):
        # type: () -> None
        """Raise what says why no record can be produced now."""
        self.machine.check_open()

    def fail(self, cause):
        # type: (Any) -> bool
        """Something of the transaction has failed, so that it can't be committed; gives whether that is news."""
        is_first = self.machine.fail(cause)
        if is_first:
            # (Whoever waits for a record needn't wait for longer.)
            self._sender.drop(self.machine.error())
        return is_first

    def record_failed(self, cause):
        # type: (KielError) -> KielError
        """A record has failed, and with it the transaction; gives what who waits for it is told."""
        self.fail(cause)
        error = self.machine.error()
        return error if error is not None and transaction_state.is_of_all(cause) else cause

    def _failed(self, error):
        # type: (KielError) -> None
        """A coordinator, or the way to it, has an error that no trying mends."""
        if not self.machine.is_at_risk:
            # It was aborted meanwhile (who had stood still hears of all at once): the answer is about what is over.
            return
        if transaction_state.verdict(error) == transaction_state.FENCED:
            self.machine.fence(error)
            self._sender.drop(self.machine.error())
        else:
            if transaction_state.calls_for_epoch(error):
                self._sequences.identity = None
            self.fail(error)

    def mark(self, request):
        # type: (Any) -> None
        """Say which transaction the records of a ProduceRequest belong to."""
        request.transactional_id, request.transaction_version = self._id, self._requests.version
        self._is_known = True
        self._start_clock()

    def tend(self):
        # type: () -> None
        """See to what batches wait for: that the coordinator has heard of their partitions, or can."""
        if self._sequences.lacks_identity and self._may_send():
            self.fail(KielError("cannot split an oversized batch that may have been written; retry the transaction"))
        if self._sequences.unknown and self._adding is None and self._may_send():
            is_held = self._sequences.is_held
            self._adding = self.note(self._await_completion() if is_held else self._add_partitions())
            self._tasks.when_ended(self._adding, self._added)

    def note(self, asking):
        # type: (Any) -> Any
        """Have the transaction's end wait for a Future."""
        self._in_flight.add(asking)
        asking.add_done_callback(self._in_flight.discard)
        return asking

    @gen.coroutine
    def _await_all(self):
        # type: () -> Any
        """Wait for all that is on its way: what comes to a broker after the end would begin another transaction."""
        yield self._flush()
        while self._in_flight:
            yield futures.ended(list(self._in_flight))

    def _added(self, adding):
        # type: (Any) -> None
        self._adding = None
        if adding.exception() is not None:
            self._tasks.tell_of(adding.exception())
        self._sender.schedule()

    @gen.coroutine
    def _add_partitions(self):
        # type: () -> Any
        sequences, tps = self._sequences, self._sequences.unknown
        sequences.unknown, self._refused = set(), {}
        self._start_clock()
        request = self._requests.partitions(tps)
        try:
            yield self._register(lambda _: request)
        except KielError as error:
            for tp, own in self._refused.items():
                # (Only these records are at fault.)
                self._sender.refuse(tp, own)
            self._failed(error)
        else:
            if sequences.partitions is not None:
                sequences.partitions.update(tps)
            # (Batches have been looked through meanwhile.)
            sequences.unknown -= tps

    def read_partitions(self, response):
        # type: (Any) -> Optional[KielError]
        """The decisive error of an AddPartitionsToTxnResponse, or None."""
        found = refused_partitions(response)
        if any(errors.lookup(error.code).reaction == errors.REFRESH_METADATA for error in found.values()):
            # Nothing was sent to them, so no other answer tells that they may be gone.
            self._client.heal_cluster = True
        self._refused = {tp: error for tp, error in found.items() if error.name in transaction_state.OF_PARTITIONS}
        return transaction_state.decisive(found.values())

    @gen.coroutine
    def _register(self, make):
        # type: (Callable[[Any], Any]) -> Any
        """Have the coordinator hear of something in the transaction: with that it begins there, unless it refuses."""
        try:
            yield self._ask(make, self._may_send)
        except BrokerError:
            raise
        except KielError as error:
            was_refused = isinstance(error, DeadlineError) and isinstance(error.cause, BrokerError)
            self._is_known = self._is_known or not was_refused
            raise
        self._is_known = True

    @gen.coroutine
    def _await_completion(self):
        # type: () -> Any
        """Wait until the transaction before is complete.

        A broker that gets something of the next one sooner looks again after 20 ms alone, as it comes
        (add.partitions.to.txn.retry.backoff.ms).
        """
        since = clock.now() - self._ended_at
        if 0 <= since < QUICKEST_COMPLETION_SECONDS:
            yield gen.sleep(QUICKEST_COMPLETION_SECONDS - since)
        try:
            yield self._ask(lambda _: self._requests.completion(), self._may_send)
        except KielError as error:
            # (If it matters, whoever gets the records says so.)
            log.debug("transactional id %s: cannot check whether the last transaction completed: %s", self._id, error)
        self._sequences.go_on()

    def _may_send(self):
        # type: () -> bool
        return self.machine.state in ("open", "committing")

    def commit_offsets(self, group, committer, offsets):
        # type: (str, Callable[[], CommittingMember], Dict[Tuple[str, int], Any]) -> Any
        """Commit {(topic, partition): Committed} along with the transaction; `committer` says who does, each time."""
        return self.note(self._commit_offsets(group, committer, offsets))

    @gen.coroutine
    def _commit_offsets(self, group, committer, offsets):
        # type: (str, Callable[[], CommittingMember], Dict[Tuple[str, int], Any]) -> Any
        self.check_open()
        self._start_clock()
        try:
            if self._sequences.is_held:
                yield self._await_completion()
            if self._requests.are_partitions_told and group not in self._groups:
                yield self._register(lambda _: self._requests.group(group))
                self._groups.add(group)
            yield self._coordinators.ask(
                GROUP, group, lambda connection: self._offsets_request(connection, group, committer(), offsets),
                self._seconds, self._may_send,
            )  # fmt: skip
        except ClosedError as error:
            self.fail(error)
            raise
        except UsageError:
            raise
        except KielError as error:
            self._failed(error)
            raise self.machine.error() or error

    def _offsets_request(self, connection, group, member, offsets):
        # type: (Any, str, CommittingMember, Dict[Tuple[str, int], Any]) -> Any
        request = self._requests.offsets(connection, group, member, offsets)
        self._is_known = True
        return request

    # -- ending

    @gen.coroutine
    def commit(self):
        # type: () -> Any
        """Have all that was produced count, and the offsets: or else raise what says why nothing of it does.

        UncertainError if no answer comes in time: then only another call tells.
        """
        with (yield self._lock.acquire()):
            machine = self.machine
            if machine.state == "open":
                machine.move("committing")
                yield self._await_all()
            elif machine.state == "in doubt":
                machine.move("committing")
            if machine.state == "committing":
                yield self._end(True)
            if machine.state == "doomed":
                yield self._abort()
            error = machine.error()
            machine.forget()
            if error is not None:
                raise error

    @gen.coroutine
    def abort(self):
        # type: () -> Any
        """Have nothing of the transaction count, if there is one."""
        with (yield self._lock.acquire()):
            yield self._abort()
            self.machine.forget()

    @gen.coroutine
    def close(self):
        # type: () -> Any
        """Abort the transaction, if there is one, since the producer closes: whoever has it hears of that."""
        with (yield self._lock.acquire()):
            self.fail(ClosedError("the producer was closed"))
            yield self._abort()

    @gen.coroutine
    def _abort_overdue(self):
        # type: () -> Any
        with (yield self._lock.acquire()):
            yield self._abort()

    @gen.coroutine
    def _abort(self):
        # type: () -> Any
        machine = self.machine
        if machine.state not in ("open", "doomed"):
            return
        error = machine.error() or TransactionAbortedError("the application aborted it")
        machine.move("aborting")
        self._sender.drop(error)
        try:
            yield self._await_all()
        finally:
            self._sender.drop(None)
        if machine.state == "aborting":
            yield self._end(False)

    @gen.coroutine
    def _end(self, is_committed):
        # type: (bool) -> Any
        """Tell the coordinator, where it knows of the transaction."""
        machine = self.machine
        self.stop()
        if self._is_known:
            try:
                response = yield self._ask(lambda _: self._end_request(is_committed))
            except KielError as error:
                self._end_failed(is_committed, error)
                return
            if response.producer_id >= 0:
                self._take_identity(response)
            self._ended_at = clock.now()
        machine.move("ended")

    def _end_request(self, is_committed):
        # type: (bool) -> Any
        self._end_attempts += 1
        return self._requests.end(is_committed)

    def _end_failed(self, is_committed, error):
        # type: (bool, KielError) -> None
        """Take in why the coordinator hasn't said that it is ended; UncertainError if it may have been committed."""
        is_certain = isinstance(error, BrokerError) and error.name not in _UNCERTAIN
        if isinstance(error, DeadlineError) or is_committed and not is_certain:
            self.machine.move("unanswered")
            if is_committed:
                raise UncertainError(error)
            log.warning("transactional id %s: abort not confirmed; the next begin() retries it: %s", self._id, error)
        elif transaction_state.verdict(error) == transaction_state.FENCED:
            self.machine.fence(error)
        elif is_committed and self._end_attempts > 1 and getattr(error, "name", None) not in _NOT_COMMITTED:
            # Retrying cannot reveal the outcome, so UncertainError would make the application loop forever.
            self.machine.fence(transaction_state.outcome_lost(error))
        elif is_committed:
            self.machine.fail(error)
        else:
            log.warning("transactional id %s: the abort failed; the next begin() bumps the epoch: %s", self._id, error)
            self.machine.move("refused")

    def stop(self):
        # type: () -> None
        """There is no time that may be over any more."""
        if self._alarm is not None:
            self._alarm.stop()
