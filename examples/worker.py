"""A Tornado worker in a ZooKeeper-coordinated consumer group, with a custom partition allocator.

    python examples/worker.py --brokers localhost:9092 --zookeeper localhost:2181 --topic orders
    python examples/worker.py --brokers localhost:9092 --zookeeper localhost:2181 --topic orders --weight 2

Start any number of workers on any machines. Each is assigned partitions in proportion to its weight, and prints its
assignment and every record that it processes. SIGTERM or Ctrl-C shuts a worker down gracefully: it finishes the current
batch, commits and leaves the group. The others take over its partitions immediately.

examples/counter.py produces records and starts several of these workers.
"""

import argparse
import logging
import signal
import sys

from signals import on_signal
from tornado import escape, gen, ioloop, locks

import kiel

# How long it takes to handle a record; other work of the application goes on meanwhile, on the same loop.
WORK_SECONDS = 0.01

# So many records are in hand at most. Partitions that another process is to have wait until these are handled.
BATCH = 20


def by_weight(members, partitions):
    """Give a process of weight 2 twice as many partitions as one of weight 1.

    Each process calls this for itself, and all have to come to the same shares. So it looks at nothing but what it is
    given: sorted names of members, and sorted "topic:number" texts. That is why the weight is in the name.
    """
    shares, counts = {member: {} for member in members}, dict.fromkeys(members, 0)
    for partition in partitions:
        topic, _, number = partition.rpartition(":")
        # Whoever would have the least for its weight; of several, the first.
        member = min(members, key=lambda name: (counts[name] + 1.0) / weight_of(name))
        shares[member].setdefault(topic, []).append(int(number))
        counts[member] += 1
    return shares


def weight_of(member):
    """2 of "weight-2@host:4711-0a1b2c3d": a member's name begins with its `client_id`."""
    return int(member.partition("@")[0].rpartition("-")[2])


@gen.coroutine
def handle(record):
    """What the application is there for."""
    yield gen.sleep(WORK_SECONDS)
    print("%s[%d] %d: %s" % (record.topic, record.partition, record.offset, record.value))


def tell_given_up(consumer, revoked):
    """Called before another process gets these partitions; what this one has handled of them is committed."""
    print("revoked partitions: %s" % numbers(revoked))


def tell_share(consumer, old, new):
    """Called when there are new partitions, before anything of them is handed out."""
    print("assigned partitions: %s" % numbers(new))


def numbers(places):
    return ", ".join(str(number) for _, number in sorted(places)) or "none"


@gen.coroutine
def work(options):
    """Handle records until SIGTERM or Ctrl-C, or until an error that doesn't pass by itself."""
    stopping = locks.Event()
    consumer = kiel.GroupedConsumer(
        options.brokers,
        options.group,
        options.zookeeper,
        topics=[options.topic],
        partition_allocator=by_weight,
        client_id="weight-%d" % options.weight,
        deserializer=escape.native_str,
        pre_rebalance_callback=tell_given_up,
        post_rebalance_callback=tell_share,
    )
    try:
        yield consumer.connect()
        for number in (signal.SIGTERM, signal.SIGINT):
            on_signal(number, stopping.set)
        print("joined as %s" % consumer.name)
        while not stopping.is_set():
            # Waits a second at most.
            for record in (yield consumer.consume_records(options.topic, max_records=BATCH)):
                yield handle(record)
            consumer.acknowledge(options.topic)
    finally:
        # After an error the batch in hand isn't acknowledged: it comes again, here or at another process.
        yield consumer.close()


def main():
    parser = argparse.ArgumentParser(description="Process records in a ZooKeeper-coordinated consumer group.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", default="localhost:9092")
    parser.add_argument("--zookeeper", metavar="HOST:PORT,...", default="localhost:2181")
    parser.add_argument("--topic", default="orders")
    parser.add_argument("--group", default="workers", help="consumer group")
    parser.add_argument("--weight", type=int, default=1, help="relative number of partitions for this worker")
    options = parser.parse_args()
    if options.weight < 1:
        parser.error("--weight must be at least 1")
    logging.basicConfig(format="%(levelname)s: %(message)s")
    loop = ioloop.IOLoop(make_current=False)
    try:
        loop.run_sync(lambda: work(options))
    except kiel.KielError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        # It was still connecting.
        sys.exit("interrupted")
    finally:
        loop.close()


if __name__ == "__main__":
    main()
