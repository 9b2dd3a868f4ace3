"""Scrapes a MetricsHandler and selects samples."""

from prometheus_client.parser import text_string_to_metric_families
from tornado import httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

from kiel.web import MetricsHandler


async def scrape(**options):
    """Scrape a MetricsHandler as Prometheus does. Return {name: {frozenset of labels: value}}."""
    listener, port = bind_unused_port()
    server = HTTPServer(web.Application([("/metrics", MetricsHandler, options)]))
    server.add_socket(listener)
    try:
        response = await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/metrics" % port)
    finally:
        server.stop()
    assert response.headers["Content-Type"].startswith("text/plain; version=")
    found = {}
    for family in text_string_to_metric_families(response.body.decode("utf-8")):
        for sample in family.samples:
            series = found.setdefault(sample.name, {})
            labels = frozenset(sample.labels.items())
            assert labels not in series, "Prometheus rejects duplicate series"
            series[labels] = sample.value
    return found


def value(samples, **labels):
    """Return the value of the one sample with these labels. Error series match only if an error type is given."""
    unwanted = {"error_type", "error.type"}.difference(labels)
    (found,) = [each for key, each in samples.items() if set(labels.items()) <= key and unwanted.isdisjoint(dict(key))]
    return found
