"""Uses process() to charge orders concurrently through an unreliable service, with retries and a dead-letter topic.

    python examples/billing.py                              300 orders on an embedded cluster
    python examples/billing.py --brokers localhost:9092     your own topic, until SIGTERM or Ctrl-C
    echo '{"number": 1}' | python -m kiel produce orders --brokers localhost:9092

The last command sends one order. charge() and work() are the application code; payments.py is a fake service in the
same process. Several processes started with --brokers form one consumer group.
"""

import argparse
import asyncio
import collections
import json
import logging
import signal
import sys

from payments import Payments
from tornado import escape, httpclient

import kiel
from kiel.testing import EmbeddedCluster

GROUP = "billing"

# So many orders are charged side by side, and each is tried so often.
CONCURRENCY = 20
ATTEMPTS = 3

# What the cluster inside this process gets
ORDERS = 300
CUSTOMERS = 60


async def charge(url, record):
    """The handler: an order is done when this ends, and what it raises instead says what becomes of the order.

    After a crash some orders come again that were charged before: the service knows them by their numbers.
    """
    client = httpclient.AsyncHTTPClient()
    answer = await client.fetch(url, method="POST", body=json.dumps(record.value), raise_error=False)
    if answer.code == 503:
        raise kiel.Retry("the service is busy", after_ms=1000 * int(answer.headers["Retry-After"]))
    if answer.code == 422:
        # To the dead letters at once. (%a, since an order may have something in it that steers terminals)
        raise kiel.Reject("refused: %a" % escape.json_decode(answer.body)["error"])
    # Any other error is raised as it is, and has the order tried again, too.
    answer.rethrow()


async def work(brokers, topic, payments):
    """Have orders charged until SIGTERM or Ctrl-C, or until an error that doesn't pass by itself."""
    # (Its own limit is 10 requests at a time, and the other handlers would wait.)
    httpclient.AsyncHTTPClient.configure(None, max_clients=CONCURRENCY)
    async with kiel.ManagedConsumer(brokers, GROUP, [topic], auto_offset_reset="earliest") as consumer:
        for number in (signal.SIGTERM, signal.SIGINT):
            # close() waits for the handlers that are at work, and commits what is done; then process() ends.
            asyncio.get_running_loop().add_signal_handler(number, consumer.close)
        telling = asyncio.ensure_future(tell(consumer, payments))
        try:
            await consumer.process(
                lambda record: charge(payments.url, record), concurrency=CONCURRENCY, max_attempts=ATTEMPTS
            )
        finally:
            telling.cancel()
    print("charged: %d" % len(payments.charged))


async def tell(consumer, payments):
    """Print how far it is, each second in which that has changed."""
    before = None
    while True:
        now = collections.Counter(consumer.health().get("processing"), charged=len(payments.charged))
        line = "charged: %(charged)d, running: %(running)d, retrying: %(retrying)d" % now
        if line != before:
            print(line, flush=True)
        before = line
        await asyncio.sleep(1)


async def demo(brokers, topic, payments):
    """Send orders to a new topic, have them charged, and print what became of them; gives the exit code."""
    # Their key is the customer, whose orders are charged one after the other.
    async with kiel.Producer(brokers, key_maker=lambda order: order["customer"]) as producer:
        orders = [{"number": number, "customer": str(number % CUSTOMERS)} for number in range(ORDERS)]
        await producer.produce_many(topic, orders)
    print("sent: %d" % ORDERS, flush=True)
    async with kiel.Admin(brokers) as admin:
        working = asyncio.ensure_future(work(brokers, topic, payments))
        while not working.done() and await committed(admin, topic) < ORDERS:
            await asyncio.wait([working], timeout=0.2)
        if not working.done():
            # This is how a worker is told to end.
            signal.raise_signal(signal.SIGTERM)
        await working
        return report(payments, await dead_letters(brokers, topic), await committed(admin, topic))


async def committed(admin, topic):
    """How many records the group is done with, of a topic whose offsets begin at 0."""
    return sum((await admin.committed(GROUP, topic)).get(topic, {}).values())


async def dead_letters(brokers, topic):
    """{why they were given up: the numbers of these orders}"""
    name = "dlq.%s.%s" % (GROUP, topic)
    found = collections.defaultdict(list)
    async with kiel.SingleConsumer(brokers) as consumer:
        records = [each async for each in consumer.records(name, start=consumer.BEGINNING, until=consumer.END)]
    for record in records:
        headers = {key: value.decode() for key, value in record.headers}
        why = "attempt %(__dlq.errors.delivery.count)s, %(__dlq.errors.message)s" % headers
        found[why].append(record.value["number"])
    return found


def report(payments, given_up, committed):
    """Print what the service, the dead letters and the committed offsets say; gives the exit code."""
    print("retried: %d" % sum(calls > 1 for calls in payments.calls.values()))
    print("dead-lettered: %d" % sum(map(len, given_up.values())))
    for why, numbers in sorted(given_up.items()):
        print("    %s: %s" % (why, ", ".join(map(str, sorted(numbers)))))
    found = set(range(ORDERS)).intersection(payments.charged.union(*given_up.values()))
    if len(found) == committed == ORDERS:
        print("No order was lost: all %d are charged or dead-lettered, and committed." % ORDERS)
        return 0
    text = "Of %d orders only %d are charged or dead-lettered, and %d are committed."
    print(text % (ORDERS, len(found), committed))
    return 1


async def run(job, brokers, topic):
    """Do a job while the service runs."""
    async with Payments() as payments:
        return await job(brokers, topic, payments)


def main():
    parser = argparse.ArgumentParser(description="Charge the orders in a topic through a payment service.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", help="bootstrap brokers (default: an embedded cluster)")
    parser.add_argument("--topic", default="orders")
    options = parser.parse_args()
    logging.basicConfig(format="%(levelname)s: %(message)s")
    try:
        if options.brokers is not None:
            return asyncio.run(run(work, options.brokers, options.topic))
        # It warns of each failure. Here the report tells of them.
        logging.getLogger("kiel.processing").setLevel(logging.ERROR)
        with EmbeddedCluster() as cluster:
            cluster.create_topic(options.topic, partitions=3)
            return asyncio.run(run(demo, cluster.brokers, options.topic))
    except kiel.KielError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("interrupted")


if __name__ == "__main__":
    sys.exit(main())
