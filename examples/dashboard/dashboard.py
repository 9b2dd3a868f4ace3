"""A live dashboard of the flights in a topic, with a form that produces new ones.

    python examples/dashboard/dashboard.py                              on an embedded cluster
    python examples/dashboard/dashboard.py --brokers localhost:9092     on your cluster; the topic must exist

The program prints the URL to open. One consumer (TopicStream) reads the topic for all browsers, and a disconnected page
resumes from its last offsets. replay.py produces sample flights to the embedded cluster, or to yours if you pass
--rate. Ctrl-C shuts down gracefully.
"""

import argparse
import asyncio
import json
import logging
import os
import re
import sys
import time
import zlib

import replay
from tornado import web

import kiel
from kiel.testing import EmbeddedCluster
from kiel.web import HealthHandler, MetricsHandler, ProducingMixin, TopicStream, TopicStreamHandler

STATIC = os.path.join(os.path.dirname(os.path.abspath(__file__)), "static")

# A new page first receives this many recent flights, so its airline and delay statistics are complete at once.
INITIAL_FLIGHTS = 1000

# While Kafka is unavailable, a request to add a flight fails after this timeout.
DELIVERY_TIMEOUT_MS = 5000

# Sample flights per second. Above the maximum, the event loop would have little time left to serve requests.
DEFAULT_RATE = 5
MAX_RATE = 1000

# The flight fields that the page shows, as {name: (validation pattern, error message for the form)}.
FIELDS = {
    "carrier": ("[A-Z0-9]{2}", "Choose an airline."),
    "flight": ("[1-9][0-9]{0,3}", "Enter a number from 1 to 9999."),
    "origin": ("EWR|JFK|LGA", "Choose an airport."),
    "dest": ("[A-Z]{3}", "Enter a three-letter airport code, such as SFO."),
    "dep_delay": ("-?[0-9]{1,3}", "Enter whole minutes, such as 15, or -5 for five minutes early."),
}
INTEGER_FIELDS = "flight", "dep_delay"


def render_flight(record, offsets, topic_hash):
    """Return the JSON for browsers: the flight, its record's id, and the topic's total so far."""
    flight = record.value if isinstance(record.value, dict) else {}
    if record.offset < offsets.get(record.partition, 0):
        offsets = {}  # The topic was recreated.
    return json.dumps(
        {
            "topic": topic_hash,
            "id": record_id(record),
            # The stream's offsets include idle partitions, from which a restarted server reads no record.
            "count": sum({**offsets, record.partition: record.offset + 1}.values()),
            # The producer's clock may be ahead.
            "at": min(record.timestamp, time.time() * 1000),
            # Other producers may write anything; the page receives only short strings.
            "flight": {name: str(flight[name])[:40] for name in FIELDS if flight.get(name) not in (None, "")},
        }
    )


def record_id(record):
    """A recreated topic reuses its offsets, so the id includes the timestamp."""
    return "%d:%d:%d" % (record.partition, record.offset, record.timestamp)


class FlightsHandler(ProducingMixin, web.RequestHandler):
    """Produces a flight from the form.

    The response contains the record's id, which the page uses to recognize it in the stream.
    """

    def initialize(self, producer, topic):
        self.producer = producer
        self.topic = topic

    async def post(self):
        # CSRF protection: a cross-origin page cannot send this content type unless CORS allows it.
        if not self.request.headers.get("Content-Type", "").startswith("application/json"):
            raise web.HTTPError(415)
        flight, errors = parse_flight(self.request.body)
        if errors:
            self.set_status(400)
            self.write({"errors": errors})
            return
        # If Kafka is unavailable, this raises an error and ProducingMixin responds with 503.
        metadata = await self.producer.try_produce(self.topic, flight)
        self.write({"id": record_id(metadata)})


def parse_flight(body):
    """Parse and validate a JSON object with a string per field. Return (flight, {field: error message})."""
    try:
        submitted = json.loads(body)
    except ValueError:
        submitted = None
    if not isinstance(submitted, dict):
        submitted = {}
    flight = {name: str(submitted.get(name, "")).strip().upper() for name in FIELDS}
    errors = {name: hint for name, (pattern, hint) in FIELDS.items() if not re.fullmatch(pattern, flight[name])}
    if not errors:
        flight.update((name, int(flight[name])) for name in INTEGER_FIELDS)
    return flight, errors


class PageHandler(web.StaticFileHandler):
    """Serves the static files, with a Content Security Policy that blocks all other scripts and resources."""

    def set_extra_headers(self, path):
        self.set_header("Content-Security-Policy", "default-src 'self'; base-uri 'none'; frame-ancestors 'none'")
        self.set_header("X-Content-Type-Options", "nosniff")
        self.set_header("Cache-Control", "no-cache")


async def serve(brokers, options):
    """Serve until SIGTERM or Ctrl-C."""
    # Tells an open page whether a restarted server reads another topic. Each embedded cluster has a new address.
    topic_hash = zlib.crc32(repr((brokers, options.topic)).encode())

    def render(record):
        return render_flight(record, stream.offsets, topic_hash)

    stream = TopicStream(brokers, options.topic, render=render, latest=INITIAL_FLIGHTS, connect_in_background=True)
    producer = kiel.Producer(brokers, delivery_timeout_ms=DELIVERY_TIMEOUT_MS, connect_in_background=True)
    async with stream, producer:
        clients = {"clients": [stream, producer]}
        routes = [
            # These flights are public. To require a login, subclass the handler and override may_subscribe().
            ("/events", TopicStreamHandler, {"stream": stream}),
            ("/flights", FlightsHandler, {"producer": producer, "topic": options.topic}),
            ("/health/(alive|ready)", HealthHandler, clients),
            ("/metrics", MetricsHandler, clients),
            ("/(.*)", PageHandler, {"path": STATIC, "default_filename": "index.html"}),
        ]
        server = web.Application(routes).listen(options.port, options.address)
        print("The dashboard is at http://%s:%d (press Ctrl-C to stop)" % (options.address, options.port), flush=True)
        replay_tasks = [replay.replay(brokers, options.topic, options.rate)] if options.rate else []
        await kiel.run_until_stopped(server, stream, producer, *replay_tasks)


def main():
    parser = argparse.ArgumentParser(description="Serve a live dashboard of the flights in a Kafka topic.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", help="bootstrap brokers (default: an embedded cluster)")
    parser.add_argument("--topic", default="flights")
    parser.add_argument("--rate", type=float, help="flights to produce per second (default: 5; 0 with --brokers)")
    parser.add_argument("--port", type=int, default=8888, help="HTTP port (default: 8888)")
    parser.add_argument(
        "--address", default="127.0.0.1", help="bind address; 0.0.0.0 allows remote access (default: 127.0.0.1)"
    )
    options = parser.parse_args()
    if options.rate is None:
        options.rate = DEFAULT_RATE if options.brokers is None else 0
    if not 0 <= options.rate <= MAX_RATE:
        parser.error("--rate must be from 0 to %d" % MAX_RATE)
    if not 0 < options.port < 65536:
        parser.error("--port must be from 1 to 65535")
    logging.basicConfig(format="%(levelname)s: %(message)s")
    try:
        if options.brokers is not None:
            asyncio.run(serve(options.brokers, options))
            return
        with EmbeddedCluster() as cluster:
            cluster.create_topic(options.topic, 4)
            asyncio.run(serve(cluster.brokers, options))
    except (kiel.KielError, replay.flight_data.NoData) as error:
        sys.exit(str(error))
    except OSError as error:
        message = "Cannot listen on %s:%d: %s. Try another --port."
        sys.exit(message % (options.address, options.port, error.strerror))


if __name__ == "__main__":
    main()
