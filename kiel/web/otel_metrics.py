"""Exports client metrics through OpenTelemetry."""

import asyncio
import concurrent.futures
import functools
import weakref
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from typing import Any

from tornado import ioloop

from kiel import __version__, libraries
from kiel.clients.client import Client
from kiel.clients.internal import internal_api
from kiel.metrics import loop_delay
from kiel.metrics.latency_histograms import BOUNDS
from kiel.protocol.chunked_decoder import finish
from kiel.runtime import escaping, futures, loop_affinity
from kiel.runtime.log_once import LogOnce
from kiel.web import metric_collector
from kiel.web.client_list_validation import ClientLike, ClientOrStream, client_list
from kiel.web.metric_collector import COUNTER, HISTOGRAM, INSTRUMENTS, LOOP_DELAY, Attributes, Instrument, Sample
from kiel.web.stream.topic_stream import TopicStream

log = escaping.logger(__name__)

# The attributes that identify a time series
Series = tuple[tuple[str, str | int], ...]

Found = dict[Instrument, list[Sample]]

# How long a metric reader on another thread waits for the event loop, which may be blocked on that reader.
COLLECT_SECONDS = 1.0 + metric_collector.LAG_SECONDS

# How often consumers are reminded to keep their end offsets current.
LAG_POLL_SECONDS = 1.0

# The maximum number of inactive series kept per counter.
MAX_INACTIVE_SERIES = 2000


def instrument(*clients: ClientLike, meter_provider: Any = None) -> None:
    """Export the metrics of kiel clients and TopicStreams through OpenTelemetry from now on.

    Call it on the clients' event loop, and again for clients created later. It requires the ``opentelemetry`` extra.
    `meter_provider` defaults to the global MeterProvider, which must already be set.
    """
    checked = client_list(clients, "the argument list of instrument() must consist of")
    with libraries.required("opentelemetry-api"):
        import opentelemetry.metrics as library
    provider = meter_provider or library.get_meter_provider()
    if provider not in _instruments:
        _instruments[provider] = _Instruments(library, provider)
    _instruments[provider].add(checked)


class _Instruments:
    """One MeterProvider's instruments, shared by the clients of all event loops."""

    def __init__(self, library: Any, provider: Any) -> None:
        self._groups: dict[asyncio.AbstractEventLoop, _LoopClients] = {}
        self._histograms: dict[Instrument, Any] = {}
        self._log_once = LogOnce(log)
        self._totals = {each: Total() for each in INSTRUMENTS if each.kind == COUNTER}
        meter = library.get_meter("kiel", __version__, provider)
        for each in INSTRUMENTS:
            details = {"unit": each.unit, "description": each.text}
            if each.kind == HISTOGRAM:
                self._histograms[each] = meter.create_histogram(
                    each.name, explicit_bucket_boundaries_advisory=BOUNDS, **details
                )
            else:
                create = meter.create_observable_counter if each.kind == COUNTER else meter.create_observable_gauge
                create(each.name, [functools.partial(self._observe, each, library.Observation)], **details)

    def add(self, clients: Iterable[ClientOrStream]) -> None:
        """Start exporting these clients' metrics."""
        loop = asyncio.get_running_loop()
        if loop not in self._groups:
            self._groups[loop] = _LoopClients(loop)
            loop_delay.of(ioloop.IOLoop.current()).listen(functools.partial(self._record_duration, LOOP_DELAY, {}))
        for name, client in self._groups[loop].add(clients).items():
            listen = functools.partial(self._listen, name)
            listen(metric_collector.underlying_client(client))
            if isinstance(client, TopicStream):
                client.on_new_client.append(listen)

    def _listen(self, name: str, client: Client) -> None:
        # The client holds the listener, so a strong reference would form a cycle.
        internal_api.durations(client).listeners.append(functools.partial(self._record, weakref.ref(client), name))

    def _record(
        self, reference: weakref.ref[Client], name: str, what: str, which: Any, error: str | None, seconds: float
    ) -> None:
        client = reference()
        if client is None:
            return
        common = metric_collector.client_attributes(name, getattr(client, "group_name", None))
        found, attributes = metric_collector.operation_metric(
            common, internal_api.broker_addresses(client), what, which, error
        )
        self._record_duration(found, attributes, seconds)

    def _record_duration(self, instrument: Instrument, attributes: Attributes, seconds: float) -> None:
        try:
            self._histograms[instrument].record(seconds, attributes)
        except Exception as error:  # OpenTelemetry may call application code
            text = "OpenTelemetry failed to record a duration (further errors are not logged): %s: %s"
            self._log_once.warning(text, type(error).__name__, error)

    def _observe(self, instrument: Instrument, observation: Callable[..., Any], _: object) -> list[Any]:
        """The callback for a metric reader, which runs on any thread and observes the instruments in order."""
        if instrument is INSTRUMENTS[0]:
            for group in list(self._groups.values()):
                group.collect()
                for each, total in self._totals.items():
                    total.take(group, group.found.get(each, ()), group.last.get(each, ()))
            self._groups = {
                loop: group for loop, group in self._groups.items() if group.found or group.last or not loop.is_closed()
            }
        if instrument in self._totals:
            samples = self._totals[instrument].samples()
        else:
            # Among samples with equal attributes, the last one wins.
            collected = [found for group in self._groups.values() for found in (group.last, group.found)]
            samples = [sample for found in collected for sample in found.get(instrument, ())]
        return [observation(value, attributes) for attributes, value in samples]


_instruments: MutableMapping[Any, _Instruments] = weakref.WeakKeyDictionary()


class Total:
    """A counter's totals by series. They outlive a closed client, whose name another client may reuse.

    Resetting them would make delta exporters report negative values.
    """

    def __init__(self) -> None:
        self._past: dict[Series, float] = {}
        self._now: dict[_LoopClients, dict[Series, float]] = {}

    def take(self, group: _LoopClients, samples: Iterable[Sample], last: Iterable[Sample]) -> None:
        """Update the totals from the `samples` of open clients and the `last` samples of closed ones."""
        before = self._now.pop(group, {})
        now = {_series(attributes): value for attributes, value in samples}
        ended = [(_series(attributes), value) for attributes, value in last]
        for series, _ in ended:
            before.pop(series, None)
        # A topic's counters may have been evicted and then restarted.
        ended += [(series, value) for series, value in before.items() if series not in now or now[series] < value]
        for series, value in ended:
            # Reinsert, so that the most recent series is evicted last.
            self._past[series] = self._past.pop(series, 0) + value
        if now:
            self._now[group] = now
        if len(self._past) > MAX_INACTIVE_SERIES:
            idle = [series for series in self._past if not any(series in each for each in self._now.values())]
            for series in idle[:-MAX_INACTIVE_SERIES]:
                del self._past[series]

    def samples(self) -> list[Sample]:
        sums = dict(self._past)
        for now in self._now.values():
            for series, value in now.items():
                sums[series] = sums.get(series, 0) + value
        return [(dict(series), value) for series, value in sums.items()]


def _series(attributes: Attributes) -> Series:
    return tuple(attributes.items())


class _LoopClients:
    """The clients of one event loop, by name. Closing a client frees its name.

    ``found`` has the latest samples of open clients, and ``last`` the final samples of newly closed ones.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._named: dict[str, ClientOrStream] = {}
        self._closed: list[tuple[str, ClientOrStream]] = []
        self.found: Found = {}
        self.last: Found = {}
        loop.call_soon(self._track_lag)

    def _track_lag(self) -> None:
        """Keep end offsets current for a metric reader that runs on the event loop, where it cannot wait for them."""
        for each in metric_collector.end_offset_lookups(self._named.values()):
            each.keep_refreshing()
        self._loop.call_later(LAG_POLL_SECONDS, self._track_lag)

    def add(self, clients: Iterable[ClientOrStream]) -> dict[str, ClientOrStream]:
        """Add clients, and return the new ones by name."""
        self._retire_closed()
        known = {id(client) for client in self._named.values()}
        before = set(self._named)
        metric_collector.add_names(self._named, [client for client in clients if id(client) not in known])
        return {name: client for name, client in self._named.items() if name not in before}

    def collect(self) -> None:
        """Collect the samples, on the clients' event loop if possible."""
        if loop_affinity.running() is not self._loop and self._loop.is_running():
            collecting = asyncio.run_coroutine_threadsafe(self._collect_on_loop(), self._loop)
            try:
                collecting.result(COLLECT_SECONDS)
                return
            except concurrent.futures.TimeoutError:
                collecting.cancel()
        self._take(*finish(self._gather()))

    async def _collect_on_loop(self) -> None:
        await metric_collector.refresh_lag(self._named.values())
        self._take(*await futures.in_slices(self._gather()))

    def _gather(self) -> Iterator[tuple[Found, Found, int]]:
        """Compute (``found``, ``last``, the number of closed clients in ``last``) in short steps."""
        self._retire_closed()
        found: Found = {}
        last: Found = {}
        closed = list(self._closed)
        for name, client in closed:
            gathered: Found = {}
            for gathered in metric_collector.gather({name: client}):
                yield found, last, 0
            for instrument, samples in gathered.items():
                last.setdefault(instrument, []).extend(samples)
        for found in metric_collector.gather(dict(self._named)):
            yield found, last, len(closed)

    def _take(self, found: Found, last: Found, count: int) -> None:
        self.found = found
        self.last = last
        del self._closed[:count]

    def _retire_closed(self) -> None:
        """Set closed clients aside for a final collection."""
        self._closed += [(name, client) for name, client in self._named.items() if self._has_closed(client)]
        self._named = {name: client for name, client in self._named.items() if not self._has_closed(client)}

    def _has_closed(self, client: ClientOrStream) -> bool:
        return self._loop.is_closed() or internal_api.has_closed(metric_collector.underlying_client(client))
