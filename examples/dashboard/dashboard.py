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

import replay
from tornado import web

import kiel
from kiel.testing import EmbeddedCluster
from kiel.web import HealthHandler, MetricsHandler, ProducingMixin, TopicStream, TopicStreamHandler

STATIC = os.path.join(os.path.dirname(os.path.abspath(__file__)), "static")

# A new page begins with so many flights, and is right about the airlines and delays of these at once.
LATEST = 1000

# Whoever adds a flight while Kafka is away hears of it after so long.
DELIVERY_TIMEOUT_MS = 5000

# Flights that are sent a second; with more than the most the loop would have little time to serve.
RATE = 5
MOST_PER_SECOND = 1000

# What the page shows of a flight, and what the form has to say about it
FIELDS = {
    "carrier": ("[A-Z0-9]{2}", "Choose an airline."),
    "flight": ("[1-9][0-9]{0,3}", "Enter a number from 1 to 9999."),
    "origin": ("EWR|JFK|LGA", "Choose an airport."),
    "dest": ("[A-Z]{3}", "Enter a three-letter airport code, such as SFO."),
    "dep_delay": ("-?[0-9]{1,3}", "Enter whole minutes, such as 15, or -5 for five minutes early."),
}
NUMBERS = "flight", "dep_delay"


def render_flight(record, offsets):
    """Return the JSON for browsers: the flight, its partition and offset, and the topic's total so far."""
    flight = record.value if isinstance(record.value, dict) else {}
    return json.dumps(
        {
            "place": place_of(record),
            # The stream's offsets include idle partitions, from which a restarted server reads no record.
            "count": sum({**offsets, record.partition: record.offset + 1}.values()),
            # The producer's clock may be ahead.
            "at": min(record.timestamp, time.time() * 1000),
            # Other producers may write anything; the page receives only short strings.
            "flight": {name: str(flight[name])[:40] for name in FIELDS if flight.get(name) not in (None, "")},
        }
    )


def place_of(record):
    return "%d:%d" % (record.partition, record.offset)


class Flights(ProducingMixin, web.RequestHandler):
    """Takes a flight from the form. The answer has its place in the topic, by which the page knows it again."""

    def initialize(self, producer, topic):
        self.producer = producer
        self.topic = topic

    async def post(self):
        # A page of another origin can't send this type, unless it is allowed to.
        if not self.request.headers.get("Content-Type", "").startswith("application/json"):
            raise web.HTTPError(415)
        flight, errors = read_flight(self.request.body)
        if errors:
            self.set_status(400)
            self.write({"errors": errors})
            return
        # While Kafka is away this raises, and ProducingMixin answers 503.
        sent = await self.producer.try_produce(self.topic, flight)
        self.write({"place": place_of(sent)})


def read_flight(body):
    """(the flight, {field: what is wrong with it}) of a JSON object with a text for each field."""
    try:
        given = json.loads(body)
    except ValueError:
        given = None
    if not isinstance(given, dict):
        given = {}
    flight = {name: str(given.get(name, "")).strip().upper() for name in FIELDS}
    errors = {name: hint for name, (pattern, hint) in FIELDS.items() if not re.fullmatch(pattern, flight[name])}
    if not errors:
        flight.update((name, int(flight[name])) for name in NUMBERS)
    return flight, errors


class Page(web.StaticFileHandler):
    """The page and its files; it runs no script and loads nothing but these."""

    def set_extra_headers(self, path):
        self.set_header("Content-Security-Policy", "default-src 'self'; base-uri 'none'; frame-ancestors 'none'")
        self.set_header("X-Content-Type-Options", "nosniff")
        self.set_header("Cache-Control", "no-cache")


async def serve(brokers, options):
    """Serve until SIGTERM or Ctrl-C."""

    def render(record):
        return render_flight(record, stream.offsets)

    stream = TopicStream(brokers, options.topic, render=render, latest=LATEST)
    producer = kiel.Producer(brokers, delivery_timeout_ms=DELIVERY_TIMEOUT_MS)
    async with stream, producer:
        logging.disable(logging.NOTSET)
        clients = {"clients": [stream, producer]}
        routes = [
            ("/events", TopicStreamHandler, {"stream": stream}),
            ("/flights", Flights, {"producer": producer, "topic": options.topic}),
            ("/health/(alive|ready)", HealthHandler, clients),
            ("/metrics", MetricsHandler, clients),
            ("/(.*)", Page, {"path": STATIC, "default_filename": "index.html"}),
        ]
        server = web.Application(routes).listen(options.port, options.address)
        print("The dashboard is at http://%s:%d (press Ctrl-C to stop)" % (options.address, options.port), flush=True)
        sending = [replay.replay(brokers, options.topic, options.rate)] if options.rate else []
        await kiel.run_until_stopped(server, stream, producer, *sending)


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
        options.rate = RATE if options.brokers is None else 0
    if not 0 <= options.rate <= MOST_PER_SECOND:
        parser.error("--rate must be from 0 to %d" % MOST_PER_SECOND)
    if not 0 < options.port < 65536:
        parser.error("--port must be from 1 to 65535")
    logging.basicConfig(format="%(levelname)s: %(message)s")
    # Until it is connected the error that ends it says all.
    logging.disable(logging.WARNING)
    try:
        if options.brokers is not None:
            asyncio.run(serve(options.brokers, options))
            return
        with EmbeddedCluster() as cluster:
            cluster.create_topic(options.topic, 4)
            asyncio.run(serve(cluster.brokers, options))
    except kiel.UnknownTopicError as error:
        sys.exit("%s. Create it: python -m kiel topics create %s -b %s" % (error, options.topic, options.brokers))
    except (kiel.KielError, replay.flight_data.NoData) as error:
        sys.exit(str(error))
    except OSError as error:
        text = "Cannot listen on %s:%d: %s. Try another --port."
        sys.exit(text % (options.address, options.port, error.strerror))


if __name__ == "__main__":
    main()
