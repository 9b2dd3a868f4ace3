"""Uses process() to charge orders concurrently through an unreliable service, with retries and a dead-letter topic.

    python examples/billing.py                              300 orders on an embedded cluster
    python examples/billing.py --brokers localhost:9092     your own topic, until SIGTERM or Ctrl-C
    echo '{"number": 1}' | python -m kiel produce orders --brokers localhost:9092

The last command sends one order. charge() and run_worker() are the application code; payment_service.py is a fake
service in the same process. Several processes started with --brokers form one consumer group.
"""

import argparse
import asyncio
import collections
import json
import logging
import signal
import sys

from payment_service import PaymentService
from signals import on_signal
from tornado import escape, httpclient

import kiel
from kiel.testing import EmbeddedCluster

GROUP = "billing"

# How many orders are charged concurrently, and the maximum number of attempts per order.
CONCURRENCY = 20
ATTEMPTS = 3

# The size of the demo on the embedded cluster.
ORDERS = 300
CUSTOMERS = 60


async def charge(url, record):
    """Charge one order. Returning acknowledges the record; an exception retries it or dead-letters it.

    Delivery is at-least-once, so a crash can redeliver charged orders. The service deduplicates them by order number.
    """
    client = httpclient.AsyncHTTPClient()
    response = await client.fetch(url, method="POST", body=json.dumps(record.value), raise_error=False)
    if response.code == 503:
        raise kiel.Retry("the service is busy", after_ms=1000 * int(response.headers["Retry-After"]))
    if response.code == 422:
        # Reject sends the record to the dead-letter topic without a retry. %a escapes terminal control characters.
        raise kiel.Reject("refused: %a" % escape.json_decode(response.body)["error"])
    # process() also retries the record after any other exception. A ConnectionError uses no attempt.
    response.rethrow()


async def run_worker(brokers, topic, payments):
    """Charge orders until SIGTERM, Ctrl-C or a non-retriable error."""
    # The HTTP client allows 10 concurrent requests by default, which would make the other handlers wait.
    httpclient.AsyncHTTPClient.configure(None, max_clients=CONCURRENCY)
    async with kiel.ManagedConsumer(brokers, GROUP, [topic], on_error="dead-letter") as consumer:
        for signum in (signal.SIGTERM, signal.SIGINT):
            # close() waits for running handlers and commits the processed records. Then process() returns.
            on_signal(signum, consumer.close)
        progress = asyncio.ensure_future(print_progress(consumer, payments))
        try:
            await consumer.process(
                lambda record: charge(payments.url, record),
                concurrency=CONCURRENCY,
                max_attempts=ATTEMPTS,
                outage_errors=ConnectionError,
            )
        finally:
            progress.cancel()
    print("charged: %d" % len(payments.charged))


async def print_progress(consumer, payments):
    """Print the progress once per second, if it has changed."""
    previous = None
    while True:
        counts = collections.Counter(consumer.health().get("processing"), charged=len(payments.charged))
        line = "charged: %(charged)d, running: %(running)d, retrying: %(retrying)d" % counts
        if line != previous:
            print(line, flush=True)
        previous = line
        await asyncio.sleep(1)


async def demo(brokers, topic, payments):
    """Produce orders to a new topic, charge them and print a report. Return the exit code."""
    # The key is the customer, so each customer's orders are charged in order.
    async with kiel.Producer(brokers, key_maker=lambda order: order["customer"]) as producer:
        orders = [{"number": number, "customer": str(number % CUSTOMERS)} for number in range(ORDERS)]
        await producer.produce_many(topic, orders)
    print("sent: %d" % ORDERS, flush=True)
    async with kiel.Admin(brokers) as admin:
        worker = asyncio.ensure_future(run_worker(brokers, topic, payments))
        while not worker.done() and await committed_count(admin, topic) < ORDERS:
            await asyncio.wait([worker], timeout=0.2)
        if not worker.done():
            # Shut the worker down gracefully, as a process manager would.
            signal.raise_signal(signal.SIGTERM)
        await worker
        return report(payments, await read_dead_letters(brokers, topic), await committed_count(admin, topic))


async def committed_count(admin, topic):
    """Return the number of records that the group has committed. The topic's offsets must start at 0."""
    return sum((await admin.committed(GROUP, topic)).get(topic, {}).values())


async def read_dead_letters(brokers, topic):
    """Read the dead-letter topic and return {failure reason: order numbers}."""
    name = "dlq.%s.%s" % (GROUP, topic)
    by_reason = collections.defaultdict(list)
    async with kiel.SingleConsumer(brokers) as consumer:
        records = [each async for each in consumer.records(name, start=consumer.BEGINNING, until=consumer.END)]
    for record in records:
        headers = {key: value.decode() for key, value in record.headers}
        reason = "attempt %(__dlq.errors.delivery.count)s, %(__dlq.errors.message)s" % headers
        by_reason[reason].append(record.value["number"])
    return by_reason


def report(payments, dead_lettered, committed):
    """Print the retried and dead-lettered orders, and check that none was lost. Return the exit code."""
    print("retried: %d" % sum(calls > 1 for calls in payments.calls.values()))
    print("dead-lettered: %d" % sum(map(len, dead_lettered.values())))
    for reason, numbers in sorted(dead_lettered.items()):
        print("    %s: %s" % (reason, ", ".join(map(str, sorted(numbers)))))
    accounted_for = set(range(ORDERS)).intersection(payments.charged.union(*dead_lettered.values()))
    if len(accounted_for) == committed == ORDERS:
        print("No order was lost: all %d are charged or dead-lettered, and committed." % ORDERS)
        return 0
    message = "Of %d orders only %d are charged or dead-lettered, and %d are committed."
    print(message % (ORDERS, len(accounted_for), committed))
    return 1


async def run(job, brokers, topic):
    """Run `job` while the fake payment service is running."""
    async with PaymentService() as payments:
        return await job(brokers, topic, payments)


def main():
    parser = argparse.ArgumentParser(description="Charge the orders in a topic through a payment service.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", help="bootstrap brokers (default: an embedded cluster)")
    parser.add_argument("--topic", default="orders")
    options = parser.parse_args()
    logging.basicConfig(format="%(levelname)s: %(message)s")
    try:
        if options.brokers is not None:
            return asyncio.run(run(run_worker, options.brokers, options.topic))
        # kiel logs a warning for each failure. The demo prints a summary instead.
        logging.getLogger("kiel.handlers").setLevel(logging.ERROR)
        with EmbeddedCluster() as cluster:
            cluster.create_topic(options.topic, partitions=3)
            return asyncio.run(run(demo, cluster.brokers, options.topic))
    except kiel.KielError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("interrupted")


if __name__ == "__main__":
    sys.exit(main())
