"""Attaches the engine of ``process()`` to a group consumer."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Awaitable, Callable, Collection, Dict, Optional, Set

from kiel import compression, constants, escaping, futures
from kiel.clients import internal_api
from kiel.clients.admin import Admin
from kiel.clients.processing.retry_topic_reader import RetryTopicReader
from kiel.clients.producer import Producer
from kiel.clients.record_serialization import serialized, to_json
from kiel.consuming.assignment import Processor
from kiel.coordination import subscription
from kiel.coordination.transaction_input import TransactionInput
from kiel.exc import (
    BrokerConnectionError,
    BrokerError,
    ClosedError,
    DeadlineError,
    KielError,
    NoBrokersError,
    UncertainError,
    UnsupportedVersionError,
)
from kiel.processing.base_runner import INITIAL_HEALTH
from kiel.processing.callback_results import resolve
from kiel.processing.consumer_group_runner import ConsumerGroupRunner, wait_or_close
from kiel.processing.context import GroupProcessingContext, ProcessingContext
from kiel.processing.dead_letters import DeadLetters
from kiel.processing.failure_producer import FailureProducer
from kiel.processing.options import DEAD_LETTER, Options
from kiel.processing.output_records import Message
from kiel.processing.partition_state import Commit
from kiel.processing.record_feeder import RETRY_SECONDS
from kiel.processing.transactional_output import TransactionalOutput
from kiel.protocol.records import BatchBuilder
from kiel.protocol.txn_offset_commit import KNOWS_MEMBERS, TxnOffsetCommitRequest
from kiel.serde_interface import without_id_header
from kiel.type_aliases import TP

if TYPE_CHECKING:
    from kiel.clients.group import GroupConsumer
    from kiel.clients.internal_api import GroupClient
    from kiel.clients.transaction import Transaction
    from kiel.consuming.consumer_interface import GroupMember
    from kiel.coordination.group_context import GroupContext

log = escaping.logger(__name__)


class OutputProducer(Producer):
    """Produces retries, dead letters and transactional output, of any size that their topics accept.

    It compresses where it can, because a source record may fit the size limit only when compressed.
    """

    def __init__(self, transactional_id: Optional[str], **client_settings: Any) -> None:
        largest = constants.MAX_FRAME_BYTES
        super().__init__(
            serializer=bytes,
            compression="gzip" if transactional_id is None else "lz4",
            max_request_bytes=largest,
            buffer_bytes=2 * largest,
            transactional_id=transactional_id,
            # Key order needs the offset of each retry, which a pipelined batch may not get after a broker restart.
            max_in_flight_requests=1,
            **client_settings,
        )

    def disable_compression(self) -> None:
        """Leave new batches uncompressed."""
        self.compression = None
        self._prototype = BatchBuilder(compression.number(None), None)


def failure_topics(client_settings: Dict[str, Any], transactional_id: Optional[str] = None) -> FailureProducer:
    """Return a FailureProducer with unconnected clients."""
    return FailureProducer(OutputProducer(transactional_id, **client_settings), Admin(**client_settings))


async def unless_closed(consumer: GroupClient, work: Awaitable[None]) -> None:
    """Await `work`, but cancel it if the consumer closes: its brokers may be unreachable."""
    task = futures.keep_quiet(asyncio.ensure_future(work))
    try:
        while not (task.done() or consumer.closing):
            await wait_or_close(internal_api.tasks(consumer), task)
    finally:
        task.cancel()
    if not consumer.closing:
        task.result()


async def with_retries(consumer: GroupClient, topics: FailureProducer, step: Callable[[], Awaitable[Any]]) -> None:
    """Repeat a start-up step after retriable errors.

    If no broker has ever been reachable, the address may be wrong, so that raises as ``connect()`` does.
    """
    while not consumer.closing:
        try:
            await step()
            return
        except KielError as error:
            has_connected = topics.has_connected or internal_api.is_connected(consumer)
            is_unreachable = isinstance(error, NoBrokersError) and has_connected
            if not (is_unreachable or _is_retriable(error)):
                raise
            log.warning("group %s: process() cannot start yet; retrying: %s", consumer.group_name, error)
        await internal_api.tasks(consumer).sleep_unless_closing(RETRY_SECONDS)


def _is_retriable(error: KielError) -> bool:
    if isinstance(error, BrokerError):
        return bool(error.retriable)
    return isinstance(error, (BrokerConnectionError, DeadlineError, UncertainError)) and not error.permanent


def check_failure_topics(options: Options, topics: Any) -> None:
    """Raise ConfigurationError if the retry or dead-letter topics for this subscription would collide."""
    _, listed = subscription.parse(topics)
    options.names.check_retry_topics(sorted(listed), options.retry_later)
    if options.on_failure == DEAD_LETTER:
        options.names.check_dead_letter_topics(sorted(listed))


class Preparation:
    """Runs the `step` that creates and checks the failure topics: at the start, and after subscription changes."""

    def __init__(self, consumer: GroupClient, context: ProcessingContext, step: Callable[[], Awaitable[Any]]) -> None:
        self._consumer = consumer
        self._context = context
        self._step = step
        self._is_outdated = False
        self._is_running = False
        self._repeating: Optional[asyncio.Future[None]] = None

    async def start(self) -> None:
        self._is_running = True
        self._is_outdated = True
        if self._consumer.connect_in_background:
            await unless_closed(self._consumer, self._wait_for_connection())
        while self._is_outdated and not self._consumer.closing:
            self._is_outdated = False
            await unless_closed(self._consumer, with_retries(self._consumer, self._context.topics, self._step))
        self._is_running = False

    async def _wait_for_connection(self) -> None:
        await self._consumer.connect()
        await internal_api.first_connection(self._consumer).wait()

    def repeat(self) -> None:
        """Run the step again in the background. An error ends process(), as it does at the start."""
        self._is_outdated = True
        if not self._is_running:
            self._is_running = True
            self._repeating = asyncio.ensure_future(self.start())
            self._repeating.add_done_callback(self._repeated)

    def _repeated(self, job: asyncio.Future[None]) -> None:
        error = None if job.cancelled() else job.exception()
        if error is not None and not self._consumer.closing:
            self._context.stop(error)

    def cancel(self) -> None:
        if self._repeating is not None:
            self._repeating.cancel()


def metrics_of(health: Dict[str, Any]) -> Dict[str, Any]:
    """Return the part of ``metrics()["processing"]`` that derives from the status."""
    partitions = {
        topic: {
            number: {"unfinished": status["undone"], "oldest_seconds": status.get("oldest", {}).get("seconds", 0.0)}
            for number, status in statuses.items()
        }
        for topic, statuses in health["partitions"].items()
    }
    return dict({name: health[name] for name in ("running", "events", "is_outage")}, partitions=partitions)


class Processing(Processor):
    """One call of process(). It passes rebalances to the runner first, then to the application's callbacks."""

    def __init__(
        self,
        consumer: GroupConsumer,
        group: GroupContext,
        take: Callable[[int], asyncio.Future[Any]],
        handler: Callable[..., Any],
        chosen: Options,
        transactional_id: Optional[str],
        serializer: Optional[Callable[[Any], Any]],
        key_serializer: Optional[Callable[[Any], Any]],
    ) -> None:
        self._transactional_id = transactional_id
        self._serializer = serializer or to_json
        self._key_serializer = key_serializer
        self._consumer = consumer
        self._group = group
        self._take = take
        self._handler = handler
        self._options = chosen
        self._runner: Optional[ConsumerGroupRunner] = None
        self._preparation: Optional[Preparation] = None
        self._is_ready = False  # for rebalances; `_connect` passes on any earlier assignment

    def _serialize(self, output: Message) -> Message:
        key = output.key
        value = output.message
        if key is not None and self._key_serializer is not None:
            key = serialized(key, self._key_serializer, output.topic, True)
        if value is not None:
            value = serialized(value, self._serializer, output.topic)
        headers = without_id_header(output.headers, self._serializer, False, output.topic)
        headers = without_id_header(headers, self._key_serializer, True, output.topic)
        return output._replace(key=key, message=value, headers=headers)

    async def run(self, client_settings: Dict[str, Any]) -> None:
        """Process records until the consumer closes or a fatal error is raised."""
        consumer = self._consumer
        assignment = self._group.assignment
        options = self._options
        topics = failure_topics(client_settings, self._transactional_id)
        transactions = None
        if self._transactional_id is not None:
            transactions = TransactionalOutput(self._send_offsets, self._serialize)
        durations = internal_api.durations(consumer)
        context = GroupProcessingContext(consumer, options, topics, durations, self._group, transactions is not None)
        self._preparation = Preparation(consumer, context, lambda: self._prepare(topics, context.dead_letters))
        self._group.subscription.exclude(options.names.is_excluded)
        reader = RetryTopicReader(**client_settings)
        runner = ConsumerGroupRunner(context, self._handler, self._take, reader, transactions)
        self._runner = runner
        assignment.processor = self
        assignment.on_start.append(runner.rebalancer.started)
        assignment.on_topic_recreated.append(runner.rebalancer.topic_recreated)
        try:
            context.retries.check_names(consumer.subscribed)
            # Output derived from aborted input would break exactly-once processing.
            assignment.fetcher.set_read_committed(transactions is not None)
            await self._preparation.start()
            if not consumer.closing:
                await runner.run(lambda: self._connect(topics))
        except ClosedError:
            # The consumer may be closed during start-up.
            if not consumer.closing:
                raise
        finally:
            assignment.on_start.remove(runner.rebalancer.started)
            assignment.on_topic_recreated.remove(runner.rebalancer.topic_recreated)
            assignment.processor = None
            self._preparation.cancel()
            if not consumer.closing:
                assignment.fetcher.set_read_committed(False)
            await topics.close()
        await runner.finish_close()

    async def _prepare(self, topics: FailureProducer, dead_letters: Optional[DeadLetters]) -> None:
        """Connect the internal clients, and check that the cluster supports the chosen options."""
        await topics.connect()
        if self._transactional_id is not None:
            _check_versions(topics)
        if self._options.retry_later:
            topics.admin.check()
        await topics.check_other_groups(
            self._options.names, self._consumer.subscribed, self._options.retry_later, dead_letters is not None
        )
        if dead_letters is not None and not self._group.subscription.is_open:
            await dead_letters.prepare_existing(self._consumer.subscribed)

    async def _send_offsets(self, transaction: Transaction, pending: Dict[TP, Commit], needed: Set[TP]) -> None:
        """Add the offsets and their metadata to the transaction, provided that `needed` are still owned."""
        await internal_api.add_offsets(
            transaction,
            TransactionInput(self._group, needed),
            {tp: commit.offset for tp, commit in pending.items()},
            {tp: commit.text for tp, commit in pending.items()},
        )

    async def _connect(self, topics: FailureProducer) -> None:
        assert self._runner is not None
        self._is_ready = True
        if self._group.member is None:
            try:
                await with_retries(self._consumer, topics, self._consumer.connect)
            except KielError:
                # close() interrupts the attempt, with whichever error that step raises.
                if not self._consumer.closing:
                    raise
        else:
            # An unacknowledged batch from consume() must be redelivered.
            self._consumer.give_back()
            await self._runner.rebalancer.own(self._group.ownership.tps)

    def partitions_resumed(self) -> None:
        if self._runner is not None:
            self._runner.partitions_resumed()

    def check_topics(self, topics: Any) -> None:
        """Raise ConfigurationError if process() could not handle this subscription."""
        check_failure_topics(self._options, topics)

    def subscription_changed(self) -> None:
        if self._preparation is not None:
            self._preparation.repeat()

    def forget(self, topic: str) -> None:
        if self._runner is not None:
            self._runner.forget(topic)

    @property
    def is_caller(self) -> bool:
        return self._runner is not None and self._runner.is_caller

    def until_closed(self, close: Callable[[], asyncio.Future[None]]) -> asyncio.Future[None]:
        """Call `close`, and return what its caller may wait for."""
        return close() if self._runner is None else self._runner.until_closed(close)

    def retry_topics(self, names: Set[str]) -> Set[str]:
        return set().union(*self._options.names.retry_topics(self._consumer.subscribed, names).values())

    def health(self) -> Dict[str, Any]:
        """Return the runner's status."""
        return self._runner.health() if self._runner is not None else dict(INITIAL_HEALTH)

    def metrics(self, consumer_metrics: Dict[str, Any]) -> Dict[str, Any]:
        """Return the runner's metrics, with the committed offset's lag wherever the consumer knows its own."""
        health = self.health()
        found = metrics_of(health)
        for topic, partitions in health["partitions"].items():
            for number, status in partitions.items():
                lag = consumer_metrics["consumed"].get(topic, {}).get(number, {}).get("lag")
                reader = self._group.assignment.reader((topic, number))
                if not (lag is None or reader is None or reader.end is None or status["committed"] is None):
                    found["partitions"][topic][number]["committed_lag"] = max(0, reader.end - status["committed"])
        return found

    async def pre_rebalance_callback(self, consumer: GroupMember, revoked: Collection[TP]) -> None:
        if self._runner is not None and self._is_ready:
            await self._runner.rebalancer.revoke(revoked)
        await self._call(consumer.pre_rebalance_callback, revoked)

    async def post_rebalance_callback(self, consumer: GroupMember, old: Collection[TP], new: Collection[TP]) -> Any:
        if self._runner is not None and self._is_ready:
            await self._runner.rebalancer.own(new)
        return await self._call(consumer.post_rebalance_callback, old, new)

    async def _call(self, callback: Optional[Callable[..., Any]], *partitions: Collection[TP]) -> Any:
        """Return the result of an application callback. Its errors are logged and do not stop processing."""
        if callback is None:
            return None
        try:
            return await resolve("a rebalance callback", callback(self._consumer, *partitions))
        except (Exception, asyncio.CancelledError):  # the callback may raise anything
            log.exception("group %s: callback %s failed", self._group.name, getattr(callback, "__name__", callback))
            return None


def _check_versions(topics: FailureProducer) -> None:
    version = topics.producer.cluster.spoken_by_all(TxnOffsetCommitRequest.key)
    if version is not None and version < KNOWS_MEMBERS:
        text = "process() with a transactional_id requires Kafka 2.5 or later to fence group members; "
        text += "remove transactional_id, or run transactions yourself with one Producer per partition"
        raise UnsupportedVersionError(text)
