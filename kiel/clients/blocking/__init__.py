"""BlockingProducer: a Producer for threads and forked workers that have no event loop."""

from __future__ import annotations

import atexit
import functools
import os
import sys
import threading
from concurrent.futures import Future
from typing import Any, Dict, List, Optional, Sequence, Set, Union

from kiel import awaitable_results, escaping, settings
from kiel.clients.blocking.producer_thread import ProducerThread
from kiel.clients.producer import Producer
from kiel.clients.record import RecordMetadata
from kiel.clients.record_serialization import serialized
from kiel.exc import ClosedError, ConfigurationError, DeadlineError, UsageError
from kiel.serde_interface import Deferred, Serde, without_id_header

log = escaping.logger(__name__)

# How long a process that exits without close() waits for its records
EXIT_TIMEOUT_MS = 5000

# The approximate memory of a pending record's Futures; it counts towards buffer_bytes.
RECORD_BYTES = 2048

# How long a fork waits for a producer's thread to become idle
FORK_TIMEOUT_SECONDS = 5.0

# A forked child keeps its parent's entries: finalizing their event loops would disturb the parent's sockets.
_open_threads: Set[ProducerThread] = set()
_forking = threading.local()


class BlockingProducer:
    """A thread-safe and fork-safe producer for code without an event loop. See :doc:`blocking`.

    The constructor does no I/O. Each process starts a thread and connects on its first ``produce``.

    :param brokers: the bootstrap servers
    :param options: settings of :class:`~kiel.Producer`, except those for transactions
    """

    @settings.hints_required
    def __init__(self, brokers: Union[str, Sequence[str]], **options: Any) -> None:
        for name in {"transactional_id", "transaction_timeout_ms"}.intersection(options):
            raise ConfigurationError("BlockingProducer has no transactions; remove %s, or use kiel.Producer" % name)
        unknown = set(options).difference(settings.names(Producer))
        if unknown:
            settings.refuse_unknown(BlockingProducer, unknown, settings.names(Producer))
        # This one validates the settings and never connects.
        self._settings = Producer(brokers, **options)
        options.update(serializer=_Serialized(), key_maker=None)
        if self._settings.key_serializer is not None:
            options["key_serializer"] = _Serialized()
        self._new_producer = functools.partial(Producer, brokers, **options)
        # {process id: its thread}. A lock would not survive a fork.
        self._threads: Dict[int, ProducerThread] = {}
        self._is_closed = False

    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: Optional[int] = None,
        timestamp: Any = None,
        headers: Any = None,
    ) -> Future[RecordMetadata]:
        """Serialize and queue a record, and return a ``concurrent.futures.Future`` of its RecordMetadata.

        The arguments are those of :meth:`kiel.Producer.produce`. The call blocks while the buffer is full.

        :raises ProduceError: from the Future, with the reason in ``cause``; a warning is also logged
        :raises BufferFullError: the buffer stayed full for `delivery_timeout_ms`
        :raises ClosedError: the producer is closed
        """
        thread = self._thread()
        chosen = self._settings
        value: Union[bytes, Deferred, Exception, None]
        try:
            if key is None and chosen.key_maker is not None:
                key = awaitable_results.refuse_awaitable("key_maker", chosen.key_maker(message))
            if key is not None and chosen.key_serializer is not None:
                key = serialized(key, chosen.key_serializer, topic, True)
            value = None if message is None else serialized(message, chosen.serializer, topic)
            if headers is not None:
                pairs = headers.items() if isinstance(headers, dict) else headers
                headers = [(name, _frozen(data)) for name, data in pairs]
                headers = without_id_header(headers, chosen.serializer, False)
                headers = without_id_header(headers, chosen.key_serializer, True)
        except Exception as error:  # the application's callbacks may raise anything; the Producer reports it
            key = None
            value = error
            headers = None
        size = RECORD_BYTES + _size(key) + _size(value) + sum(_size(part) for pair in headers or () for part in pair)
        return thread.submit((topic, value, _frozen(key), partition, timestamp, headers), size)

    def _thread(self) -> ProducerThread:
        pid = os.getpid()
        if pid not in self._threads and not self._is_closed:
            _refuse_gevent()
            _open_threads.add(self._threads.setdefault(pid, ProducerThread(self._new_producer())))
        if self._is_closed:
            raise ClosedError("this BlockingProducer is closed")
        return self._threads[pid]

    def flush(self, timeout_ms: Optional[float] = None) -> None:
        """Send this process's records without lingering, and wait until each is acknowledged or has failed.

        :raises DeadlineError: `timeout_ms` passed; the records are still being sent
        """
        if timeout_ms is not None:
            settings.number("timeout_ms", timeout_ms)
        if os.getpid() in self._threads:
            self._threads[os.getpid()].flush(timeout_ms)

    def close(self, timeout_ms: float = 30000) -> None:
        """Flush, and stop this process's thread. Calling it again is safe.

        :raises DeadlineError: `timeout_ms` passed; unacknowledged records fail with ProduceError
        """
        settings.number("timeout_ms", timeout_ms)
        thread = self._threads.get(os.getpid())
        if thread is not None:
            thread.refuse_own_thread("close")
        self._is_closed = True
        # Another thread may have begun its first produce() meanwhile.
        thread = self._threads.get(os.getpid())
        if thread is not None:
            try:
                thread.close(timeout_ms)
            finally:
                _open_threads.discard(thread)

    def __enter__(self) -> BlockingProducer:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


class _Serialized(Serde):
    """Passes on what the calling thread has serialized, or raises the error that it got."""

    def encode(self, value: Any, topic: str, is_key: bool) -> Any:
        if isinstance(value, Exception):
            raise value
        return value


def _frozen(data: Any) -> Any:
    return bytes(data) if isinstance(data, (bytearray, memoryview)) else data


def _size(data: object) -> int:
    if isinstance(data, Deferred):
        return data.size
    return len(data) if isinstance(data, (bytes, bytearray, memoryview, str)) else 0


def _refuse_gevent() -> None:
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and any(map(monkey.is_module_patched, ("threading", "socket"))):
        raise UsageError(
            "BlockingProducer does not support gevent's monkey-patching: its event loop would run in the application's "
            "thread, where Django would then refuse database queries. Use sync, gthread or prefork workers."
        )


def _own_threads() -> List[ProducerThread]:
    return [each for each in list(_open_threads) if each.pid == os.getpid()]


def _before_fork() -> None:
    """Pause the threads while they are idle. A lock that one holds, such as an import's, stays locked in the child."""
    _forking.paused = []
    for thread in sorted(_own_threads(), key=id):
        if thread.busy.acquire(timeout=FORK_TIMEOUT_SECONDS):
            _forking.paused.append(thread)
        else:
            log.warning("forking while a callback blocks the producer's thread; the child may be unable to produce")


def _after_fork_in_parent() -> None:
    for thread in _forking.paused:
        thread.busy.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent)


@atexit.register
def _close_at_exit() -> None:
    threads = _own_threads()
    for thread in threads:
        thread.begin_closing(EXIT_TIMEOUT_MS)
    for thread in threads:
        try:
            thread.close(EXIT_TIMEOUT_MS)
        except DeadlineError as error:
            log.warning("exiting: %s; call close() with a longer timeout_ms to wait for them", error)
