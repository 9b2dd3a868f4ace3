"""Sends each tenant's events to its webhook, in order. Other tenants overtake a slow or failing one.

    echo '{"acme": {"url": "http://localhost:8000/hook", "secret": "change me"}}' > tenants.json
    python -m kiel.testing --topic events:3             starts an embedded cluster and prints its address
    python examples/webhooks.py tenants.json --brokers HOST:PORT
    echo '{"type": "paid"}' | python -m kiel produce events -k acme --brokers HOST:PORT

A record's key is its tenant, and its value is the JSON body. Events that cannot be delivered go to the topic
dlq.webhooks.events. Several processes form one consumer group. SIGTERM or Ctrl-C stops one gracefully.

The URLs are trusted. If tenants enter their own, send through a proxy that refuses internal addresses.
"""

import argparse
import asyncio
import email.utils
import hmac
import json
import logging
import pathlib
import sys
import time
from functools import partial

from tornado import httpclient

import kiel

# A tenant's events run one at a time, so a slow tenant takes only one of these slots.
CONCURRENCY = 100
TIMEOUT_SECONDS = 10
GIVE_UP_SECONDS = 24 * 3600
MAX_RETRY_AFTER_SECONDS = 3600

# These blame the event. Any other failure, even 404, can end when the tenant repairs its endpoint.
INVALID_EVENT = {400, 413, 422}

type Tenant = dict[str, str]


async def deliver(tenants: dict[bytes, Tenant], record: kiel.Record) -> None:
    """kiel logs the text of these errors, so they name neither the tenant nor its URL."""
    if record.key not in tenants or record.value is None:
        raise kiel.Reject("unknown tenant, or no body")
    try:
        await post(tenants[record.key], record)
    except kiel.Retry as error:
        # An old event still gets one attempt, so that a backlog or a replay is delivered.
        if time.time() - record.timestamp / 1000 > GIVE_UP_SECONDS:
            raise kiel.Reject(f"undelivered after 24 hours: {error}") from error
        raise


async def post(tenant: Tenant, record: kiel.Record) -> None:
    # A timeout or a crash can repeat an event. Its id stays the same, so that the receiver can deduplicate it.
    event_id = f"{record.topic}-{record.partition}-{record.offset}"
    signature = hmac.new(tenant["secret"].encode(), event_id.encode() + b"\n" + record.value, "sha256").hexdigest()
    try:
        response = await httpclient.AsyncHTTPClient().fetch(
            tenant["url"],
            method="POST",
            body=record.value,
            headers={"Content-Type": "application/json", "Event-Id": event_id, "Event-Signature": signature},
            request_timeout=TIMEOUT_SECONDS,
            follow_redirects=False,
            streaming_callback=lambda chunk: None,  # discards the response's body, whatever its size
            raise_error=False,
        )
    except (OSError, httpclient.HTTPClientError) as error:
        raise kiel.Retry(f"no response: {type(error).__name__}") from None
    if response.code in INVALID_EVENT:
        raise kiel.Reject(f"HTTP {response.code}")
    if not 200 <= response.code < 300:
        raise kiel.Retry(f"HTTP {response.code}", after_ms=1000 * retry_after(response.headers.get("Retry-After", "")))


def retry_after(header: str) -> float:
    """Return the seconds of a Retry-After header, which is a number or a date. Otherwise kiel's backoff applies."""
    try:
        if header.isdigit():
            seconds = float(header)
        else:
            seconds = email.utils.parsedate_to_datetime(header).timestamp() - time.time()
    except OverflowError, ValueError:
        return 0
    return max(0, min(seconds, MAX_RETRY_AFTER_SECONDS))


async def run(brokers: str, topic: str, tenants: dict[bytes, Tenant]) -> None:
    # By default, Tornado queues all but 10 requests, so ten slow tenants would delay the others.
    httpclient.AsyncHTTPClient.configure(None, max_clients=CONCURRENCY)
    async with kiel.ManagedConsumer(brokers, "webhooks", [topic], deserializer=bytes) as consumer:
        # As one of the outage_errors, Retry uses no attempts, so only deliver() decides when to give up.
        sending = consumer.process(partial(deliver, tenants), concurrency=CONCURRENCY, outage_errors=kiel.Retry)
        await kiel.run_until_stopped(consumer, sending)


def main() -> None:
    parser = argparse.ArgumentParser(description="Send the events in a topic to their tenants' webhooks.")
    parser.add_argument("tenants", type=pathlib.Path, help='a JSON file: {"TENANT": {"url": ..., "secret": ...}}')
    parser.add_argument("--brokers", metavar="HOST:PORT,...", default="localhost:9092")
    parser.add_argument("--topic", default="events")
    options = parser.parse_args()
    logging.basicConfig(format="%(levelname)s: %(message)s")
    try:
        tenants = {name.encode(): tenant for name, tenant in json.loads(options.tenants.read_bytes()).items()}
    except (OSError, ValueError) as error:
        parser.error(f"cannot read {options.tenants}: {error}")
    try:
        asyncio.run(run(options.brokers, options.topic, tenants))
    except kiel.KielError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
