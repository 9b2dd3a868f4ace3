"""Exports client metrics to Prometheus."""

import asyncio
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from tornado import iostream, web

from kiel import constants, libraries
from kiel.runtime import clock, futures
from kiel.web import metric_collector
from kiel.web.client_list_validation import ClientLike, ClientOrStream, client_list
from kiel.web.metric_collector import COUNTER, HISTOGRAM, Instrument, Sample

SUFFIXES = {"s": "_seconds", "By": "_bytes"}

# Samples formatted per step, which takes about a millisecond.
SAMPLES_PER_STEP = 200


class MetricsHandler(web.RequestHandler):
    """Serves client metrics to Prometheus, together with those in a prometheus-client registry.

    ::

        (r"/metrics", kiel.web.MetricsHandler, {"clients": [consumer, producer]})

    It requires the ``prometheus`` extra. `clients` lists kiel clients and TopicStreams. `registry` holds the
    application's own metrics and defaults to prometheus-client's global registry. With thousands of partitions, set
    `by_partition` to False to get totals per topic.
    """

    def initialize(self, clients: Iterable[ClientLike], registry: Any = None, by_partition: bool = True) -> None:
        self._clients = client_list(clients)
        self._registry = registry
        self._by_partition = by_partition
        self._flushed: asyncio.Future[None] = futures.resolved(None)

    def on_connection_close(self) -> None:
        super().on_connection_close()
        futures.reject(self._flushed, iostream.StreamClosedError())

    def _flush(self) -> asyncio.Future[None]:
        """Tornado may leave the Future of ``flush()`` pending when the connection closes."""
        self._flushed = futures.shielded(self.flush())
        return self._flushed

    async def get(self) -> None:
        self.set_header("Content-Type", _library().CONTENT_TYPE_LATEST)
        self.set_header("Cache-Control", "no-store")
        chunks = await _scrape(self._clients, self._registry, self._by_partition)
        since = clock.now()
        for text in chunks:
            self.write(text)
            if clock.now() - since > constants.SLICE_SECONDS:
                # Flushing also stops Tornado from hashing the whole body for an ETag.
                try:
                    await self._flush()
                except iostream.StreamClosedError:
                    # The scraper disconnected, for example after its scrape timeout.
                    return
                await asyncio.sleep(0)
                since = clock.now()


async def prometheus_text(clients: Iterable[ClientLike], registry: Any = None, by_partition: bool = True) -> bytes:
    """Return the response body of :class:`MetricsHandler`, for the views of other web frameworks.

    It has the same arguments. Await it on the clients' event loop, and send the result with the content type
    ``prometheus_client.CONTENT_TYPE_LATEST``.
    """
    chunks = await _scrape(client_list(clients), registry, by_partition)
    body = bytearray()
    await futures.in_slices(map(body.extend, chunks))
    return bytes(body)


def _library() -> Any:
    with libraries.required("prometheus-client"):
        import prometheus_client
    return prometheus_client


async def _scrape(clients: list[ClientOrStream], registry: Any, by_partition: bool) -> Iterator[bytes]:
    """Collect the metrics of the registry and the clients, and return an iterator that formats them in chunks."""
    library = _library()
    application_metrics = library.generate_latest(library.REGISTRY if registry is None else registry)
    await metric_collector.refresh_lag(clients)
    named: dict[str, ClientOrStream] = {}
    metric_collector.add_names(named, clients)
    found = await futures.in_slices(metric_collector.gather(named, by_partition))
    return itertools.chain([application_metrics], texts(library, found))


def texts(library: Any, found: dict[Instrument, list[Sample]]) -> Iterator[bytes]:
    """Yield the Prometheus text format in chunks that are quick to generate."""
    for instrument, samples in found.items():
        for start in range(0, len(samples), SAMPLES_PER_STEP):
            metric = _metric(library, instrument, samples[start : start + SAMPLES_PER_STEP])
            text: bytes = library.generate_latest(_Registry([metric]))
            # Only the first chunk keeps the HELP and TYPE lines.
            yield text if start == 0 else text.split(b"\n", 2)[2]


class _Registry:
    """The minimal registry that prometheus-client needs to format metrics."""

    def __init__(self, metrics: list[Any]) -> None:
        self._metrics = metrics

    def collect(self) -> list[Any]:
        return self._metrics


def name_of(instrument: Instrument) -> str:
    """Return the name that OpenTelemetry's Prometheus exporter uses, without a counter's "_total" suffix."""
    return instrument.name.replace(".", "_") + SUFFIXES.get(instrument.unit, "")


def _metric(library: Any, instrument: Instrument, samples: list[Sample]) -> Any:
    name = name_of(instrument)
    metric = library.Metric(name, instrument.text, instrument.kind)
    for attributes, value in samples:
        labels = {key.replace(".", "_"): str(each) for key, each in attributes.items()}
        if instrument.kind == HISTOGRAM:
            for bound, count in _bounds(value):
                metric.add_sample(name + "_bucket", dict(labels, le=bound), count)
            metric.add_sample(name + "_count", labels, value["count"])
            metric.add_sample(name + "_sum", labels, value["seconds"])
        else:
            metric.add_sample(name + "_total" if instrument.kind == COUNTER else name, labels, value)
    return metric


def _bounds(histogram: dict[str, Any]) -> list[tuple[str, int]]:
    buckets = [(str(bound), count) for bound, count in histogram["buckets"].items()]
    return buckets + [("+Inf", histogram["count"])]
