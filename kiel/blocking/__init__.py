"""BlockingProducer: a Producer for threads and forked workers that have no event loop."""

import functools
import os
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any, Self, Unpack

from kiel import settings
from kiel.blocking.producer_thread import ProducerThread
from kiel.blocking.record_future import RecordFuture, TracedRecordFuture
from kiel.clients.internal import bypassed_overrides, internal_api, representation
from kiel.clients.producer import Producer
from kiel.clients.record import RecordMetadata
from kiel.connection import broker_proxy
from kiel.exc import ConfigurationError, RecordsLostError
from kiel.producing import spans
from kiel.producing.unseen_failures import is_block_failure
from kiel.runtime import escaping
lazy from kiel.clients.argument_types import BlockingSettings, Headers, Time

log = escaping.logger(__package__)

SETTINGS = settings.declared(Producer)


class _Threads(dict[int, ProducerThread]):
    """{process id: its thread}. Copies of a BlockingProducer share it, and no thread refers to it."""

    # Python clears the module's globals when it exits. The exit hook has closed the threads by then.
    _is_finalizing = staticmethod(sys.is_finalizing)

    def __del__(self) -> None:
        # A process pool unpickles a producer for each task, and discards it.
        if not self._is_finalizing() and os.getpid() in self:
            self[os.getpid()].close_when_idle()


class BlockingProducer:
    """A thread-safe and fork-safe producer for code without an event loop. See :doc:`blocking`.

    The constructor does no I/O. Each process starts its threads and connects on its first ``produce``.

    :param brokers: the bootstrap servers
    :param options: settings of :class:`~kiel.Producer`, except those for transactions

    .. rubric:: Limits

    - In a done-callback or partitioner, ``flush()``, ``close()`` and waiting for ``result()`` raise ``UsageError``. So
      does ``result()`` of a parent's pending record in a forked child.
    - A logging handler must not call ``flush()`` or ``close()`` from its own methods of those names. ``dictConfig()``
      calls them under the logging module's lock, which the producer's thread may need.
    - A record's Future cannot be cancelled, and can complete before its failure is logged.
    - While 10,000 done-callbacks are due, ``add_done_callback()`` waits up to 100 ms for them.
    - A signal handler may call ``close()`` or ``flush()``; under gevent, register it with ``gevent.signal_handler()``.
      If a handler raises during ``produce()``, that one record may or may not be sent.
    - A fork waits until the producer's threads, including callbacks and DNS lookups, are idle, because the child would
      inherit their locks. After 5 to 10 seconds it proceeds with a warning.

    **gevent and eventlet.** The producer's threads are green too, so records are sent only while the application
    yields. Do not use the producer from a pool of native threads. A profiler that replaces the function of
    ``greenlet.settrace()`` must call the previous one.

    You may import kiel and create the producer, its ``TokenProvider`` and an ``SSLContext`` before or after
    monkey-patching, so Gunicorn's ``--preload`` works. If you patch with ``thread=False``, the producer's threads are
    native, and ``result()`` and ``flush()`` block all green threads.

    If a process produces before it patches, its next call blocks until the earlier records are flushed, and later
    records use new, green threads.
    """

    @settings.hints_required
    def __init__(self, brokers: str | Sequence[str], **options: Unpack[BlockingSettings]) -> None:
        for name in {"transactional_id", "transaction_timeout_ms"}.intersection(options):
            raise ConfigurationError("BlockingProducer has no transactions; remove %s, or use kiel.Producer" % name)
        unknown = set(options).difference(settings.names(Producer))
        if unknown:
            settings.refuse_unknown(BlockingProducer, unknown, settings.names(Producer))
        if not settings.flag("connect_in_background", options.pop("connect_in_background", True)):
            raise ConfigurationError("BlockingProducer always connects in the background; remove connect_in_background")
        # This one only validates the settings.
        Producer(brokers, **options)
        self._new_producer = functools.partial(Producer, brokers, **broker_proxy.without_url(options))
        # A lock would not survive a fork.
        self._threads = _Threads()
        self._close_timeout_ms: float | None = None  # set by close()

    def produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: Time | None = None,
        headers: Headers | None = None,
    ) -> Future[RecordMetadata]:
        """Serialize and queue a record, and return a ``concurrent.futures.Future`` of its RecordMetadata.

        The arguments are those of :meth:`kiel.Producer.produce`. The call blocks while the buffer is full.

        :raises ProduceError: from the Future, with the reason in ``cause``; a warning is also logged
        :raises BufferFullError: the buffer stayed full for `delivery_timeout_ms`
        :raises ClosedError: the producer is closed
        """
        thread = self._thread()
        thread.start()
        return _take(thread, thread.put, topic, message, key, partition, timestamp, headers)

    def try_produce(
        self,
        topic: str,
        message: Any,
        key: Any = None,
        partition: int | None = None,
        timestamp: Time | None = None,
        headers: Headers | None = None,
    ) -> Future[RecordMetadata]:
        """Like ``produce``, but raise BufferFullError instead of waiting for buffer space."""
        bypassed_overrides.refuse(type(self), "try_produce", "produce")
        thread = self._thread()
        thread.start()
        if thread.is_buffer_full:
            raise thread.buffer_full_error()
        put = functools.partial(thread.put, may_wait=False)
        return _take(thread, put, topic, message, key, partition, timestamp, headers)

    def _thread(self) -> ProducerThread:
        pid = os.getpid()
        thread = self._threads.get(pid) or self._threads.setdefault(pid, ProducerThread(self._new_producer()))
        # In a reference cycle, the owner's finalizer can produce after that of `_threads` has run.
        if thread.close_if_patched() or not thread.reclaim():
            replacement = ProducerThread(self._new_producer())
            if self._threads[pid] is thread:
                replacement.inherit_failures(thread)
                self._threads[pid] = replacement
            thread = self._threads[pid]
        if self._close_timeout_ms is not None:
            thread.begin_closing(self._close_timeout_ms)
        return thread

    def flush(self, timeout_ms: float | None = None) -> None:
        """Send this process's records without lingering, and wait until each has finished and its callbacks have run.

        :raises RecordsLostError: a record has failed, and the application has not read its error. See
            :ref:`unseen-failures`
        :raises DeadlineError: `timeout_ms` passed; the records are still being sent
        """
        if timeout_ms is not None:
            settings.number("timeout_ms", timeout_ms)
        thread = self._threads.get(os.getpid())
        if thread is not None and thread.reclaim():
            thread.flush(timeout_ms)

    def close(self, timeout_ms: float = 30000) -> None:
        """Flush, and stop this process's threads. Calling it again is safe.

        :raises RecordsLostError: as for :meth:`flush`. The producer is closed
        :raises DeadlineError: `timeout_ms` passed; unacknowledged records fail with ProduceError
        """
        settings.number("timeout_ms", timeout_ms)
        thread = self._threads.get(os.getpid())
        if thread is not None:
            thread.refuse_own_thread("close()")
        self._close_timeout_ms = timeout_ms
        # Another thread may have begun its first produce() meanwhile.
        thread = self._threads.get(os.getpid())
        if thread is not None:
            thread.close(timeout_ms)

    def health(self) -> dict[str, Any]:
        """Return the state of this process's connection and buffer; see :ref:`blocking-health`.

        The first call starts connecting. No call waits for a broker, so a later one reports the outcome.

        The result has these keys, and sometimes :ref:`refused <refused-requests>`:

        ================== =============================================================================================
        Key                Value
        ================== =============================================================================================
        ``state``          "connecting", "connected", "disconnected", "closed", or "blocked" by a partitioner or token
                           provider
        ``error``          Why the producer is disconnected, or None
        ``unsent_records`` The number of unacknowledged records
        ``buffered_bytes`` Their share of ``buffer_bytes``
        ``is_buffer_full`` Whether ``produce()`` would block
        ``due_callbacks``  The number of waiting done-callbacks
        ================== =============================================================================================
        """
        return self._thread().health()

    def metrics(self) -> dict[str, Any]:
        """Return this process's metrics, in the form of :meth:`kiel.Producer.metrics`. Any thread may call it.

        :raises DeadlineError: a partitioner or token provider has blocked the producer's thread for 5 seconds
        """
        return self._thread().metrics()

    def __repr__(self) -> str:
        return representation.of(self, self._repr_fields)

    def _repr_fields(self) -> list[str]:
        (brokers,) = self._new_producer.args
        state = "open" if self._close_timeout_ms is None else "closed"
        return [representation.brokers(settings.addresses("brokers", brokers)), state]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            self.close()
        except RecordsLostError as lost:
            if not is_block_failure(error):
                raise
            log.warning("%s", lost)


def _take(thread: ProducerThread, put: Callable[..., None], *record: Any) -> RecordFuture:
    """Serialize, validate and trace a record in the calling thread, and pass it to `put`."""
    future = (TracedRecordFuture if spans.is_traced() else RecordFuture)(thread, record[0])
    internal_api.take(thread.producer, future, record, put, thread.refuse)
    return future
