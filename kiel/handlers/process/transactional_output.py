"""Produces handler output, retries and dead letters in the transaction that commits their input offsets.

A transaction opens with the first message and stays open until the Committer ends it. By then, all its messages belong
to finished records. Aborted messages are resent in the next transaction, because their handlers do not run again.
"""

import asyncio
import contextvars
import functools
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from kiel.exc import (
    BrokerError,
    ClosedError,
    FencedError,
    KielError,
    ProduceError,
    TransactionAbortedError,
    UncertainError,
    UnknownTopicError,
)
from kiel.handlers.failures.output_records import Message
from kiel.handlers.tracker.partition_state import DONE, Commit, PartitionState, Task
from kiel.producing.batching import may_pass
from kiel.runtime import clock, futures
from kiel.type_aliases import TP
lazy from kiel.clients.transaction import Transaction
lazy from kiel.handlers.failures.dead_letter_writer import OutputProducer
lazy from kiel.producing.producer_interface import RecordMetadata

# The backoff before retrying to begin or commit a transaction
RETRY_SECONDS = 0.2

# How long to resend a previously accepted message that now fails with a broker-side error
REFUSED_SECONDS = 30.0

# Errors caused by the record or its topic. Any other broker error may be transient.
RECORD_ERRORS = (
    "MESSAGE_TOO_LARGE",
    "RECORD_LIST_TOO_LARGE",
    "INVALID_RECORD",
    "INVALID_TIMESTAMP",
    "POLICY_VIOLATION",
    "UNSUPPORTED_FOR_MESSAGE_FORMAT",
    "UNSUPPORTED_COMPRESSION_TYPE",
    "INVALID_TOPIC_EXCEPTION",
    "TOPIC_AUTHORIZATION_FAILED",
)

# How long close() waits for the transaction coordinator
CLOSE_SECONDS = 3.0

# Its first argument is the result of ``producer.transaction()``, of which it needs more than this package can name.
SendOffsets = Callable[[Any, dict[TP, Commit], set[TP]], Awaitable[None]]


class OutboxEntry:
    """Messages that are produced together for the input records in ``tasks``.

    ``sender`` is the task that awaits ``accepted``. The messages are produced in its ``context``, so that they join the
    input record's trace even when resent. ``refused_since`` is when a broker began to reject them after accepting them.
    """

    __slots__ = ("tasks", "messages", "stored", "sender", "context", "accepted", "left", "refused_since")

    def __init__(
        self,
        tasks: Sequence[Task],
        messages: Sequence[Message],
        stored: Callable[[RecordMetadata], None] | None,
    ) -> None:
        self.tasks = tasks
        self.messages = messages
        self.stored = stored
        self.sender = asyncio.current_task()
        self.context = contextvars.copy_context()
        self.accepted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.left = len(messages)
        self.refused_since: float | None = None

    @property
    def counts(self) -> bool:
        """Whether all its input partitions are still owned."""
        return not any(task.partition.is_over for task in self.tasks)


class Outbox:
    """The current transaction and the messages that wait for the next one.

    ``is_in_doubt`` is true if the last transaction may have committed although ``commit`` did not succeed. While
    ``is_committing``, dropping a partition no longer aborts the transaction.

    :param producer: a transactional Producer of bytes
    :param send_offsets: adds {(topic, partition): Commit} to a transaction if the given partitions are still owned
    :param source_of: maps a retry partition to its source partition, and any other to itself
    :param wake: called when the transaction must be aborted immediately
    :param stop: called with the error that ends ``process()``
    :param retrying: called with a step that is retried, and its error
    """

    def __init__(
        self,
        producer: OutputProducer,
        send_offsets: SendOffsets,
        source_of: Callable[[TP], TP],
        wake: Callable[[], None],
        stop: Callable[[BaseException], None],
        retrying: Callable[[str, BaseException], None],
    ) -> None:
        self._producer = producer
        self._send_offsets = send_offsets
        self._source_of = source_of
        self._wake = wake
        self._stop = stop
        self._retrying = retrying
        self._transaction: Transaction | None = None
        self._beginning: asyncio.Future[None] | None = None
        # Entries in the current transaction, and entries that wait for the next one
        self._sent: dict[OutboxEntry, None] = {}
        self._waiting: deque[OutboxEntry] = deque()
        self._is_ending = False
        self._must_abort = False
        self._is_closed = False
        self.is_in_doubt = False
        self.is_committing = False
        self._failure: BaseException | None = None
        self._changed = asyncio.Event()
        self._lookups: dict[str, asyncio.Future[Any]] = {}

    async def send(
        self,
        tasks: Sequence[Task],
        messages: Sequence[Message],
        stored: Callable[[RecordMetadata], None] | None = None,
    ) -> None:
        """Produce the output of `tasks` and wait until all of it is acknowledged.

        The caller must finish the records immediately afterwards. `stored` receives each message's RecordMetadata,
        again after every resend. Raises KielError if a message cannot be produced.
        """
        for topic in {message.topic for message in messages}:
            if topic not in self._producer.cluster.topics:
                # A missing topic must not block the open transaction.
                await self._find(topic)
        entry = OutboxEntry(tasks, messages, stored)
        if not messages:
            return
        if not entry.counts:
            # The records stay unfinished: another member may own some, and the rest are redelivered.
            raise asyncio.CancelledError()
        self._waiting.append(entry)
        self._flush()
        try:
            await entry.accepted
        except asyncio.CancelledError:
            # The record is unfinished, so its output must not be committed.
            if entry in self._sent:
                del self._sent[entry]
                self._require_abort()
            elif entry in self._waiting:
                self._waiting.remove(entry)
            raise

    def finished_tasks(self, partition: PartitionState) -> list[Task]:
        """Return the partition's finished records that have uncommitted output."""
        tasks = [task for entry in [*self._sent, *self._waiting] for task in entry.tasks]
        return [task for task in tasks if task.partition is partition and task.state == DONE]

    async def _find(self, topic: str) -> None:
        """Wait for the topic's metadata. Callers resume in the order in which they arrived."""
        if topic not in self._lookups:
            finding = self._producer.cluster.topic(topic, self._producer.api_timeout_ms)
            self._lookups[topic] = futures.keep_quiet(asyncio.ensure_future(finding))
            self._lookups[topic].add_done_callback(lambda _: self._lookups.pop(topic))
        await futures.shielded(self._lookups[topic])

    # -- producing

    def _flush(self) -> None:
        """Produce the waiting entries, beginning a transaction if necessary."""
        if self._is_ending or self._must_abort or self._is_closed or not self._waiting:
            return
        if self._transaction is None:
            if self._beginning is None:
                # An eager task could reset the attribute before it is assigned.
                self._beginning = asyncio.create_task(self._begin(), eager_start=False)
            return
        while self._waiting and not self._must_abort:
            entry = self._waiting.popleft()
            self._sent[entry] = None
            self._put(self._transaction, entry)

    async def _begin(self) -> None:
        transaction = self._producer.transaction()
        try:
            await transaction.begin()
            self._transaction = transaction
        except FencedError as error:
            self._is_closed = True
            self.is_in_doubt = True
            self._stop(error)
        except KielError as error:
            self._retrying("beginning a transaction", error)
            await asyncio.sleep(RETRY_SECONDS)
        finally:
            self._beginning = None
        self._changed.set()
        self._flush()

    def _put(self, transaction: Transaction, entry: OutboxEntry) -> None:
        entry.left = len(entry.messages)
        for message in entry.messages:
            try:
                sending = entry.context.run(functools.partial(transaction.produce, *message))
            except KielError:
                # The transaction was aborted meanwhile.
                self._require_abort()
                return
            sending.add_done_callback(functools.partial(self._ended, transaction, entry))

    def _ended(self, transaction: Transaction, entry: OutboxEntry, sending: asyncio.Future[RecordMetadata]) -> None:
        if transaction is not self._transaction or entry not in self._sent:
            return
        error = sending.exception()
        if error is None:
            entry.left -= 1
            if entry.stored is not None:
                entry.stored(sending.result())
            if not entry.left:
                entry.refused_since = None
                if not entry.accepted.done():
                    entry.accepted.set_result(None)
        else:
            self._require_abort()
            if _is_non_retriable(error):
                self._refuse(entry, error)
        self._changed.set()

    def _refuse(self, entry: OutboxEntry, error: BaseException) -> None:
        """Handle an error that a new transaction would not fix."""
        if not entry.accepted.done():
            del self._sent[entry]
            entry.accepted.set_exception(error)
            return
        # The input record is already finished, so no handler will retry it.
        now = clock.now()
        if entry.refused_since is None:
            entry.refused_since = now
        if not _is_broker_fault(error) or now - entry.refused_since > REFUSED_SECONDS:
            del self._sent[entry]
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop all commits because a finished record cannot be committed. It will be redelivered."""
        self._failure = error
        self._stop(error)

    def _require_abort(self) -> None:
        """Mark the transaction as failed and request an immediate abort."""
        self._must_abort = True
        self._changed.set()
        self._wake()

    # -- ending a transaction

    async def commit(self, commits: Callable[[], dict[TP, Commit]]) -> dict[TP, Commit]:
        """Commit the transaction with the offsets from `commits`, and return them.

        Raises KielError if it is aborted. Its messages are then resent in the next transaction.
        """
        if self._failure is not None:
            raise TransactionAbortedError(self._failure)
        if self._is_closed:
            # A revocation may still ask for a commit, but the output that belongs to these offsets is aborted.
            if commits():
                raise ClosedError("process() has ended")
            return {}
        self._is_ending = True
        try:
            await self._until_done()
            pending = {} if self._must_abort else commits()
            if not (pending or self._sent or self._must_abort):
                return pending
            if self._transaction is None:
                transaction = self._producer.transaction()
                await transaction.begin()
                self._transaction = transaction
            await self._commit(self._transaction, pending)
            self._sent = {}
            return pending
        except FencedError as error:
            self.is_in_doubt = True
            self._stop(error)
            raise
        finally:
            self.is_committing = False
            await self._end()
            self._is_ending = False
            self._changed.set()
            self._flush()

    async def _until_done(self) -> None:
        """Wait until every record with output in this transaction is finished."""
        while self._beginning is not None:
            self._changed.clear()
            await self._changed.wait()
        while not self._must_abort and any(entry.left for entry in self._sent):
            self._changed.clear()
            await self._changed.wait()
        if any(entry.accepted.done() for entry in self._waiting):
            # Their input records are finished, and those offsets must not be committed without the output.
            raise TransactionAbortedError("the records of the previous aborted transaction have not been resent yet")
        senders = {entry.sender for entry in self._sent if entry.sender is not None and not entry.sender.done()}
        if senders and not self._must_abort:
            await asyncio.wait(senders)

    async def _commit(self, transaction: Transaction, pending: dict[TP, Commit]) -> None:
        if self._must_abort or not all(entry.counts for entry in self._sent):
            raise TransactionAbortedError("a record could not be produced, or its input partition was revoked")
        self.is_committing = True
        if pending:
            await self._send_offsets(transaction, pending, {self._source_of(tp) for tp in pending})
        while True:
            try:
                return await transaction.commit()
            except UncertainError as error:
                if self._is_closed:
                    self.is_in_doubt = True
                    raise
                self._retrying("confirming a transaction whose outcome is unknown", error)
                await asyncio.sleep(RETRY_SECONDS)

    async def _end(self) -> None:
        """Abort the transaction unless it was committed, and requeue the aborted entries."""
        transaction = self._transaction
        self._transaction = None
        if transaction is not None:
            # This does not affect a committed transaction.
            await transaction.abort()
        sent = self._sent
        self._sent = {}
        self._must_abort = False
        for entry in sent:
            if not entry.counts:
                self._discard(entry)
        self._waiting.extendleft(reversed([entry for entry in sent if entry.counts]))

    def _discard(self, entry: OutboxEntry) -> None:
        """Discard an entry because some of its input partitions were revoked."""
        if not entry.accepted.done():
            entry.accepted.cancel()
        elif not all(task.partition.is_over for task in entry.tasks):
            text = "some partitions of a batch were revoked or rewound, so its output was aborted"
            self.fail(KielError(text + "; call process() again to redo it"))

    async def close(self) -> None:
        """Abort any open transaction. If that takes too long, closing the producer ends the attempt."""
        closing = futures.keep_quiet(asyncio.ensure_future(self._close()))
        try:
            await asyncio.wait([closing], timeout=CLOSE_SECONDS)
        finally:
            self.is_in_doubt = self.is_in_doubt or not closing.done()

    async def _close(self) -> None:
        self._is_closed = True
        if self._beginning is not None:
            await asyncio.wait([self._beginning])
        while self._is_ending:
            self._changed.clear()
            await self._changed.wait()
        await self._end()


class TransactionalOutput(NamedTuple):
    """``send_offsets`` is as for the Outbox, and ``serialize`` encodes the Messages that handlers return."""

    send_offsets: SendOffsets
    serialize: Callable[[Message], Message]


def _is_non_retriable(error: BaseException) -> bool:
    """Whether the message would fail again with this error."""
    cause = _cause(error)
    if isinstance(cause, UnknownTopicError):
        # The topic existed before, so it was deleted or has no such partition.
        return True
    return not (isinstance(cause, TransactionAbortedError) or may_pass(cause))


def _is_broker_fault(error: BaseException) -> bool:
    """Whether this is a broker error that the message did not cause."""
    cause = _cause(error)
    return isinstance(cause, BrokerError) and not (isinstance(cause, UnknownTopicError) or cause.name in RECORD_ERRORS)


def _cause(error: BaseException) -> BaseException | None:
    return error.cause if isinstance(error, ProduceError) else error
