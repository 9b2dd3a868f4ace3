"""Table: a compacted topic as a read-only dict."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Any, Literal, Self, Unpack

from kiel import constants, settings
from kiel.clients.internal import internal_api, representation
from kiel.clients.internal.broker_check import outage_reason
from kiel.clients.internal.first_connection import is_outage
from kiel.clients.record import RecordMetadata
from kiel.clients.single import SingleConsumer
from kiel.exc import ClosedError, ConfigurationError, DeadlineError, NoOffsetsError, UsageError
from kiel.protocol.records import Record
from kiel.runtime import backoff, clock, escaping, futures
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
from kiel.runtime.stored_errors import reset_traceback
from kiel.serde.serde_arguments import check_deserializer
from kiel.table.change_callback import ChangeCallback, differences
from kiel.table.contents import Change, Contents
from kiel.table.dict_proxy import DictProxy
from kiel.table.read_progress import ReadProgress
from kiel.table.topic_lookups import TopicLookups
from kiel.table.waiters import Waiters
lazy from kiel.clients.argument_types import ByTopic, TableSettings

log = escaping.logger(__name__)

# A batch is deserialized and applied in one event-loop iteration, so larger ones raise event-loop lag.
BATCH_RECORDS = 1000

SETTINGS = settings.declared(SingleConsumer)

# Consumer settings that could make the contents incomplete
_FIXED = "partitions", "auto_offset_reset", "out_of_range_reset", "on_error"

# A deleted key is remembered for this long, in case another partition delivers an older value. It is Kafka's default
# for the longest transaction.
TOMBSTONE_SECONDS = 900.0

# health() reports a callback that has run for this long.
SLOW_CALLBACK_SECONDS = 1.0

# The consumer raises a lasting error more often than this.
ERROR_SECONDS = 5.0


class Table[K = str, V = Any](DictProxy[K, V]):
    """A read-only Mapping of each key's latest value, kept current in the background. See :doc:`tables`.

    Reading a key whose latest record is :ref:`invalid <table-invalid-records>` raises DeserializationError.

    :param brokers: the bootstrap servers
    :param topic: the topic, usually compacted. It must exist
    :param deserializer: converts values, as in a consumer. The default parses JSON. A value of None deletes its key
    :param key_deserializer: converts keys to hashable values. The default decodes UTF-8
    :param on_change: a function or coroutine ``(key, old, new)``, called after each update that follows the first load
    :param load_timeout_ms: how long ``connect()`` waits for the load
    :param isolation_level: "read_committed" or "read_uncommitted"
    :param options: settings of :class:`~kiel.SingleConsumer`, except `partitions`, `auto_offset_reset`,
        `out_of_range_reset` and `on_error`. Here, `fetch_interval_ms` defaults to 0

    These operations are affected by an invalid key:

    ============================================== =====================================================================
    Operation                                      With an invalid key
    ============================================== =====================================================================
    ``table[key]``, ``get(key)``, ``key in table`` Raise ``DeserializationError`` for that key
    ``items()``, ``values()``, ``copy()``, ``==``  Raise it when they read the values, instead of returning incomplete
                                                   contents
    Iteration, ``keys()``, ``len()``               Include the key, so you can look up each key and catch the error
    ``key in table.keys()``, ``keys() & other``    Membership tests, also in set operations, raise it; use
                                                   ``set(table)`` instead
    ``on_change``                                  Gets ``(key, old, None)``, and ``(key, None, new)`` when the key is
                                                   repaired
    ============================================== =====================================================================

    A key that cannot be decoded is an invalid key, which iteration returns as bytes. While there is one, a lookup of
    any missing key raises too. With the default `key_deserializer`, that error's ``record`` has the deserialized value
    if it is valid.

    An unhashable key, such as a dict, makes ``connect()``, ``wait_for()`` and ``catch_up()`` raise
    ``ConfigurationError``.

    Besides its dict, a table keeps each key's timestamp, partition and offset. Measured with ``tracemalloc`` for
    300,000 keys, on an earlier 64-bit CPython than kiel requires:

    ================= ============= ==============================================
    Key               Bytes per key Kept
    ================= ============= ==============================================
    With a value      74            While the key exists
    Deleted           150           With the key itself, for 15 minutes
    In two partitions 480           With both values, until retention removes them
    ================= ============= ==============================================

    Loads and retention run in short slices.
    """

    @settings.hints_required
    def __init__(
        self,
        brokers: str | Sequence[str],
        topic: str,
        deserializer: Callable[[bytes], Awaitable[V]] | Callable[[bytes], V] | ByTopic | None = None,
        key_deserializer: Callable[[bytes], Awaitable[K]] | Callable[[bytes], K] | ByTopic | None = None,
        on_change: Callable[[K, V | None, V | None], object] | None = None,
        load_timeout_ms: float = 300000,
        isolation_level: Literal["read_uncommitted", "read_committed"] = "read_committed",
        **options: Unpack[TableSettings],
    ) -> None:
        topic = settings.check_topic(topic)
        for name in set(options).intersection(_FIXED):
            raise ConfigurationError("a Table always reads its whole topic, past invalid records; remove %s" % name)
        unknown = set(options).difference(settings.names(SingleConsumer))
        if unknown:
            settings.refuse_unknown(Table, unknown, settings.names(SingleConsumer).difference(_FIXED))
        call = "catch_up()" if options.get("connect_in_background") else "connect()"
        super().__init__("the Table of topic %s is not loaded yet; await its %s first" % (topic, call))
        self.topic = topic
        self.on_change: Callable[[K, V | None, V | None], object] | None
        self.on_change = settings.function("on_change", on_change)
        self.load_timeout_ms: float = settings.number("load_timeout_ms", load_timeout_ms, 1)
        # A pause between fetches would delay every wait_for().
        options.setdefault("fetch_interval_ms", 0)
        # With "none", the consumer reports missed or truncated records, and the table reloads.
        self.client: SingleConsumer[V, Any] = SingleConsumer(
            brokers,
            auto_offset_reset="none",
            deserializer=check_deserializer("deserializer", deserializer, topic),
            key_deserializer=check_deserializer("key_deserializer", key_deserializer, topic),
            isolation_level=isolation_level,
            # A hold would also keep back the newer value that repairs the key.
            on_error="skip",
            **options,
        )
        self._holds = internal_api.assignment(self.client).fetcher.holds
        self._holds.delivers_errors = True
        self._lookups = TopicLookups(brokers, topic, **dict(options, connect_in_background=False))
        self._contents: Contents[K, V] | None = None
        self._progress = ReadProgress(self.client, self._lookups, topic)
        self._waits = Waiters(self._wait_state)
        self._callback = ChangeCallback(topic, internal_api.tasks(self.client))
        self._loads_started = 0
        self._last_load = 0
        self._load_ends: dict[int, int] = {}
        self._is_repairing = False
        self._error: Exception | None = None
        self._error_at = 0.0
        self._invalid_records = 0
        self._record_warnings, self._move_warnings, self._read_warnings = (
            LogOnce(log, INTERVAL_SECONDS) for _ in range(3)
        )
        self._following: asyncio.Future[None] | None = None

    # -- health

    def health(self) -> dict[str, Any]:
        """Return the table's state as a dict; see :doc:`tables`.

        ==================== ===========================================================================================
        Key                  Value
        ==================== ===========================================================================================
        ``topic``            The topic
        ``loaded``           Whether the first load has finished
        ``keys``             The number of keys, or None before the load
        ``stale_ms``         The time since the table last had every record, or None before the load. With default
                             settings it is normally below 2,000. It grows while a transaction is open
        ``skipped``          The number of invalid records that the table has read
        ``invalid_values``   The number of keys whose latest value cannot be deserialized
        ``undecodable_keys`` The number of keys that cannot be decoded, and have no tombstone
        ``error``            Why the table is not following its topic, such as an outage or a slow callback, or None
        ==================== ===========================================================================================

        While brokers :ref:`refuse or throttle requests <refused-requests>`, the result also has the key ``refused`` or
        ``throttled_ms``.
        """
        is_loaded = self._contents is not None
        stale_seconds = clock.now() - self._progress.current_at
        problem = self._problem(SLOW_CALLBACK_SECONDS)
        if problem is None and is_loaded and stale_seconds > self._progress.normal_staleness:
            problem = self._progress.unavailable_partition(list(self.client.cluster.topics.get(self.topic, ())))
            problem = problem or self._progress.open_transaction()
        found: dict[str, Any] = {
            "topic": self.topic,
            "loaded": is_loaded,
            "keys": len(self) if is_loaded else None,
            "stale_ms": 1000 * stale_seconds if is_loaded else None,
            "skipped": self._invalid_records,
            "invalid_values": 0 if self._contents is None else len(self._contents.invalid),
            "undecodable_keys": 0 if self._contents is None else len(self._contents.undecodable),
            "error": problem,
        }
        client_health = self.client.health()
        if "throttled_ms" in client_health:
            found["throttled_ms"] = client_health["throttled_ms"]
        refused = client_health.get("refused", []) + self._lookups.health().get("refused", [])
        if refused:
            found["refused"] = refused
        return found

    def _problem(self, callback_seconds: float) -> str | None:
        """Return why the table does not follow its topic now. A callback counts after it has run for this long."""
        if self.client.closing:
            return "this Table is closed"
        running_since = self._callback.running_since
        if running_since is not None and clock.now() - running_since >= callback_seconds:
            return "on_change has been running for %.1f s, and updates wait for it" % (clock.now() - running_since)
        error = self._failure() or self._error or internal_api.first_connection(self.client).error
        if error is not None:
            return str(error)
        cluster = self.client.cluster
        # Only the next metadata refresh clears the flag, but fetches reconnect without one.
        if cluster is not None and cluster.is_out_of_reach and not any(map(cluster.connected, list(cluster.brokers))):
            return outage_reason(self.client)
        held = self._holds.health().get(self.topic, {})
        for partition, hold in held.items():
            if hold["error"] is not None or hold["held_ms"] >= 1000 * callback_seconds:
                cause = hold["error"] or "it has been running for %.1f s" % (hold["held_ms"] / 1000)
                return "partition %d waits for the deserializer at offset %d: %s" % (partition, hold["offset"], cause)
        return None

    def _failure(self) -> Exception | None:
        """Return the error that every wait raises, because waiting cannot resolve it."""
        if self._following is not None and self._following.cancelled():
            return UsageError("the task of the Table of topic %s was cancelled; await connect() again" % self.topic)
        if self._contents is None:
            return None if self._retries_load and is_outage(self._error) else self._error
        return self._contents.key_error

    @property
    def _retries_load(self) -> bool:
        return bool(self.client.connect_in_background)

    def metrics(self) -> dict[str, Any]:
        """Return the consumer's metrics, with ``health()`` under ``table``."""
        return dict(self.client.metrics(), table=self.health())

    # -- connecting, waiting and closing

    async def connect(self) -> None:
        """Connect, and load the topic up to its high watermarks. After a timeout or cancellation, the load continues.

        With `connect_in_background`, the call returns immediately and the load is retried; ``catch_up`` waits for it.

        :raises UnknownTopicError: the topic does not exist
        :raises ConfigurationError: `key_deserializer` returns a key that cannot be hashed
        :raises DeadlineError: the load takes longer than `load_timeout_ms`
        """
        deadline = clock.now() + self.load_timeout_ms / 1000
        await self.client.connect()
        if not self._retries_load:
            await self._lookups.connect()
        self.client.check_usable()
        if self._following is None or self._following.done():
            self._error = None
            self._following = asyncio.ensure_future(self._follow())
        if not self._retries_load:
            await self._wait_for_load(deadline, "load_timeout_ms")

    def _wait_for_load(self, deadline: float, setting: str) -> Awaitable[None]:
        return self._wait(lambda: self._contents is not None, None, deadline, setting)

    async def wait_for(self, sent: RecordMetadata, timeout_ms: float = 30000) -> None:
        """Wait until the table includes a record, given its :class:`~kiel.RecordMetadata`.

        It needs an offset, so it refuses a result of ``required_acks=0``.

        :raises DeadlineError: `timeout_ms` passed
        """
        deadline = self._deadline(timeout_ms)
        if getattr(sent, "topic", None) != self.topic or not isinstance(getattr(sent, "offset", None), int):
            raise UsageError("wait_for() requires the awaited result of produce() to topic %s" % self.topic)
        if sent.offset < 0:
            raise UsageError("wait_for() requires an offset; do not produce with required_acks=0")
        await self._wait_for_load(deadline, "timeout_ms")
        await self._reach({}, {sent.partition: sent.offset + 1}, self._loads_started, deadline)

    async def catch_up(self, timeout_ms: float = 30000) -> None:
        """Wait until the table includes every record that was written before this call.

        It sends up to four requests, and can take 100 ms longer under load, because metadata refreshes are
        rate-limited. Concurrent calls share their offset lookups, and one lookup runs at a time. A lookup can outlast a
        call that has timed out. Unlike `wait_for`, it misses a new partition that the brokers it asks do not list yet.

        :raises DeadlineError: `timeout_ms` passed
        """
        deadline = self._deadline(timeout_ms)
        await self._wait_for_load(deadline, "timeout_ms")
        loads = self._loads_started
        lookup = futures.keep_quiet(asyncio.ensure_future(self._progress.look_up_bounds()))
        try:
            await self._wait(lookup.done, {}, deadline, "timeout_ms", lookup=lookup)
        finally:
            lookup.cancel()
        starts, ends = lookup.result()
        await self._reach(starts, ends, loads, deadline)

    def _deadline(self, timeout_ms: float) -> float:
        if not self._retries_load:
            len(self)  # raises UsageError before the load
        self.client.check_usable()
        return clock.now() + settings.number("timeout_ms", timeout_ms) / 1000

    def _reach(self, starts: dict[int, int], ends: dict[int, int], loads: int, deadline: float) -> Awaitable[None]:
        progress = self._progress

        def is_reached() -> bool:
            if self._failure() is not None or progress.may_have_missed_tombstones:
                return False
            # A later load includes all that remains of those records, although their offsets may no longer exist.
            if self._last_load > loads:
                return True
            is_same_log = self._last_load == self._loads_started and not progress.is_recreated
            return is_same_log and progress.has_applied(ends) and progress.has_expired(starts)

        if progress.is_recreated or not progress.is_assigned(ends):
            self.client.cluster.heal()
        return self._wait(is_reached, ends, deadline, "timeout_ms", starts)

    def _wait_state(self) -> object:
        """Return all that the condition of a wait reads, except for offsets and its own lookup."""
        if self.client.closing or self._failure() is not None:
            return None
        if self._contents is None:
            return "loading"
        progress = self._progress
        return self._last_load, self._loads_started, progress.is_recreated, progress.may_have_missed_tombstones

    async def _wait(
        self,
        is_done: Callable[[], bool],
        ends: dict[int, int] | None,
        deadline: float,
        setting: str,
        starts: dict[int, int] | None = None,
        lookup: asyncio.Future[Any] | None = None,
    ) -> None:
        """`is_done` may depend only on ``_wait_state``, `ends`, the log start offsets `starts`, and `lookup`.

        `ends` are the offsets that it still waits for, or None for those of the load.
        """
        while not is_done():
            if self.client.closing:
                raise ClosedError("this Table is closed")
            failure = self._failure()
            if failure is not None:
                raise reset_traceback(failure)
            if clock.now() >= deadline:
                text = "the Table of topic %s did not catch up within %s: %s"
                raise DeadlineError(text % (self.topic, setting, self._cause_of_delay(ends)), self._error)
            await self._waits.wait(self._progress.next_target(starts or {}, ends or {}), lookup, deadline)

    def _cause_of_delay(self, ends: dict[int, int] | None) -> str:
        is_loading = self._last_load != self._loads_started
        if ends is None or is_loading:
            ends = self._load_ends
        partitions = ends or self.client.cluster.topics.get(self.topic, ())
        topic_error = self.client.cluster.topic_errors.get(self.topic)
        cause = self._problem(0) or (topic_error and str(topic_error))
        cause = cause or self._progress.unavailable_partition(partitions)
        activity = "loading the topic" if is_loading else "waiting for the brokers"
        return cause or self._progress.open_transaction(ends) or "it is still %s; allow more time" % activity

    def close(self, timeout_ms: float = 30000) -> asyncio.Future[None]:
        """Stop following the topic. Pending waits raise ClosedError, and reads return the last state."""
        steps = [each.close(timeout_ms=timeout_ms) for each in (self.client, self._lookups)]
        if self._following is not None and internal_api.is_on_loop(self.client):
            self._following.cancel()
            self._waits.notify()
            steps.append(self._following)
        return futures.shielded(asyncio.ensure_future(_all_ended(steps)))

    def __repr__(self) -> str:
        return representation.of(self, lambda: ["topic %r" % self.topic, *internal_api.repr_fields(self.client)])

    async def __aenter__(self) -> Self:
        try:
            await self.connect()
        except BaseException:  # includes cancellation; Python calls no __aexit__ after this
            await self.close()
            raise
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()

    # -- following the topic

    async def _follow(self) -> None:
        must_load = True
        failures = 0
        while not self.client.closing:
            try:
                if self._contents is None and self._retries_load:
                    await internal_api.first_connection(self.client).wait()
                    await self._lookups.connect()
                if must_load or self._contents is None:
                    must_load = not await self._load()
                else:
                    must_load = not await self._update(self._contents, self.on_change is not None)
                if not must_load and self._progress.sample():
                    self._error = None
                    failures = 0
                    must_load = await self._after_catching_up()
            except Exception as error:  # the application's deserializers may raise anything
                if self.client.closing:
                    return
                if isinstance(error, NoOffsetsError):
                    self._announce_reload("records of topic %s were deleted or truncated")
                    must_load = True
                elif self._contents is None:
                    self._error = error
                    if not self._retries_load:
                        return
                    if internal_api.is_connected(self.client):
                        text = "the Table of topic %s cannot load: %s"
                        self._read_warnings.warning(text, self.topic, error, key=self.topic)
                    if isinstance(error, ConfigurationError):
                        return
                else:
                    text = "the Table of topic %s serves its last state while it retries: %s"
                    self._read_warnings.warning(text, self.topic, str(error) or repr(error), key=self.topic)
                    self._error = error
                    self._error_at = clock.now()
                await asyncio.sleep(backoff.delay(failures, 100, 1000, random.random()) / 1000)
                failures += 1
            finally:
                self._waits.notify()

    async def _after_catching_up(self) -> bool:
        """Free old tombstones, and return whether the table must reload.

        A reload that began while the table was still behind would stop the updates from its healthy partitions.
        """
        self._lookups.refresh_configs()
        before = self._progress.current_at - TOMBSTONE_SECONDS
        if self._contents is not None and self._contents.has_tombstones_before(before):
            async for _ in _in_slices(self._contents.forget_tombstones(before)):
                pass
        self._is_repairing = self._progress.may_have_missed_tombstones
        if self._is_repairing:
            self._announce_reload("tombstones of topic %s may have expired unread (delete.retention.ms)")
        return self._is_repairing

    def _announce_reload(self, reason: str) -> None:
        self._read_warnings.warning(reason + ", so its Table reloads", self.topic, key=reason)
        # Waits must not trust the old offsets from now on.
        self._loads_started += 1

    async def _load(self) -> bool:
        """Read the topic into new Contents, and serve those. Return False if the topic was recreated meanwhile."""
        self._loads_started += 1
        self._load_ends = {}
        contents: Contents[K, V] = Contents(
            self.client.key_deserializer is None, self._note_invalid, self._warn_of_moved_key, self._serve_contents
        )
        await self._progress.rewind()
        if self._contents is None:
            # Waits must not raise the error of an earlier attempt.
            self._error = None
        # The load includes the records of every wait that has begun by now.
        self._loads_started += 1
        self._load_ends = await self._progress.look_up_load_ends()
        while not (self._progress.is_recreated or self._progress.has_read(self._load_ends)):
            await self._update(contents, False)
            if self._contents is None and contents.key_error is not None:
                raise contents.key_error
        if self._progress.is_recreated:
            return False
        self._progress.mark_loaded()
        if self._is_repairing and self._progress.excuse_slow_load():
            text = (
                "the Table of topic %s loads too slowly to see every tombstone; raise the topic's delete.retention.ms"
            )
            log.warning(text, self.topic)
        old = self._contents
        self._contents = contents
        self._serve_contents()
        self._error = None
        self._last_load = self._loads_started
        self._waits.notify()
        if old is not None:
            async for change in _in_slices(differences(old.values, contents.values) if self.on_change else ()):
                await self._callback.call(self.on_change, change)
            async for _ in _in_slices(old.release()):
                pass
        return True

    def _serve_contents(self) -> None:
        if self._contents is not None:
            self._serve(self._contents.view)

    async def _update(self, contents: Contents[K, V], reports: bool) -> bool:
        """Apply the next batch, and then retention. Return False instead if the topic was recreated."""
        progress = self._progress
        progress.look_for_new_partitions()
        records = await internal_api.consume_until(self.client, self.topic, progress.log_starts, BATCH_RECORDS)
        if progress.is_recreated:
            return False
        if records and clock.now() > self._error_at + ERROR_SECONDS:
            self._error = None
        remaining = iter(records)
        try:
            if reports and records:
                await self._apply_and_report(contents, remaining, records[-1])
            else:
                contents.apply(remaining, clock.now(), [] if self._holds.has_delivered_error else None)
        except Exception:
            # The next call would acknowledge the failed record and those after it.
            unapplied = 1 + len(list(remaining))
            self.client.give_back(self.topic, max(0, len(records) - unapplied))
            raise
        self.client.acknowledge(self.topic)
        starts = progress.log_starts.due()
        if starts and not progress.is_recreated:
            self._waits.notify()
            expired = [key async for keys in _in_slices(contents.find_expired(starts)) for key in keys]
            async for key in _in_slices(expired):
                change = contents.expire(key, starts)
                if reports:
                    await self._callback.call(self.on_change, change)
            async for _ in _in_slices(contents.expire_undecodable(starts)):
                pass
            progress.log_starts.mark_applied(starts)
        return True

    async def _apply_and_report(self, contents: Contents[K, V], records: Iterable[Record], last: Record) -> None:
        """A wait for a record ends once its callback has started, however long that then takes."""

        def mark_applied() -> None:
            if record is last:
                # This also covers the transaction markers that follow.
                self.client.acknowledge(self.topic)
            else:
                self._progress.mark_applied(record)
            self._waits.notify()

        async for record in _in_slices(records):
            changes: list[Change[K, V]] = []
            contents.apply([record], clock.now(), changes)
            for change in changes:
                await self._callback.call(self.on_change, change, mark_applied)
            mark_applied()

    def _note_invalid(self, record: Record, reason: str) -> None:
        self._invalid_records += 1
        self._holds.skipped[self.topic] += 1
        text = "the Table skips %s[%d] at offset %d: %s"
        self._record_warnings.warning(text, self.topic, record.partition, record.offset, reason, key=self.topic)

    def _warn_of_moved_key(self, record: Record, other: int) -> None:
        text = (
            "topic %s has keys in several partitions: that of partition %d, offset %d is also in partition %d. The "
            "Table uses the record with the latest timestamp. Write a deleted key's tombstone to each of its "
            "partitions, or it returns after compaction"
        )
        self._move_warnings.warning(text, self.topic, record.partition, record.offset, other, key=self.topic)


async def _in_slices[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let the event loop run after each time slice."""
    slice_end = clock.now() + constants.SLICE_SECONDS
    for item in items:
        yield item
        if clock.now() >= slice_end:
            await asyncio.sleep(0)
            slice_end = clock.now() + constants.SLICE_SECONDS


async def _all_ended(steps: list[asyncio.Future[None]]) -> None:
    """Wait for every step, then raise the first error."""
    await asyncio.wait(steps)
    for error in [each.exception() for each in steps if not each.cancelled()]:
        if error is not None:
            raise error
