"""Produces and consumes 336,776 flights on one IOLoop, and checks that none is lost or duplicated.

    python examples/flights.py                              on an embedded cluster
    python examples/flights.py --brokers localhost:9092     on your cluster

produce() sends the flights as JSON, keyed by tail number. A consumer group reads them: member 1 starts alone, member 2
joins and is assigned half of the partitions, then member 1 leaves and member 2 takes over. The producer and both
members run as concurrent coroutines. The members share only the group id, so they could run on different machines.

The first stage uses ManagedConsumer, which Kafka coordinates. The second repeats it for 60,000 flights with
GroupedConsumer, which ZooKeeper coordinates. Its custom allocator, by_weight() in worker.py, assigns member 2 three
times as many partitions as member 1. That stage uses an embedded ZooKeeper; with --brokers, it runs only if you also
pass --zookeeper.

Ctrl-C closes the clients and exits.
"""

import argparse
import itertools
import logging
import signal
import sys
import uuid

import consumer_throughput
import flight_data
from progress import Progress
from signals import on_signal
from tornado import gen, ioloop
from worker import by_weight

import kiel
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper

MEMBERS = ("member 1", "member 2")

NEW_TOPIC = "flights-" + uuid.uuid4().hex[:8]

# A topic that is used again holds the flights of an earlier run or stage, which must not count.
SKIP_EXISTING = {"auto_offset_reset": "latest"}

# The number of flights in the GroupedConsumer stage, and its members' weights
GROUPED_FLIGHTS = 60000
WEIGHTS = {"member 1": 1, "member 2": 3}

# So many flights are produced in one go.
CHUNK = 2000

# The producer gets no further ahead than this, so that records keep arriving while the group rebalances.
LEAD = 10000

# How long consume() waits for records, in milliseconds
MAX_WAIT = 100

# So often is looked whether there is more, after the last flight.
LOOKS = 5

# How long (in seconds) missing flights are waited for, after the last that came.
PATIENCE = 10


@gen.coroutine
def produce(producer, topic, flights, summary, progress):
    """Send all flights, a chunk at a time; each is acknowledged before the next one goes. Adds them to `summary`."""
    for chunk in iter(lambda: list(itertools.islice(flights, CHUNK)), []):
        while progress.lead > LEAD:
            producer.check_usable()
            yield gen.sleep(0.001)
        yield producer.produce_many(topic, chunk)
        for flight in chunk:
            summary.add(flight)
        progress.add_produced(len(chunk))


class Member:
    """Reads its share of the flights into `summary`, and says so whenever it gets another share."""

    def __init__(self, name, create_consumer, topic, summary, progress, **options):
        self.name, self.topic, self.summary, self.progress = name, topic, summary, progress
        self.partitions = None
        self.empty_batches = 0
        self.consumer = create_consumer(
            name, topics=[topic], post_rebalance_callback=self.take_share, max_wait_time=MAX_WAIT, **options
        )

    def take_share(self, consumer, old, new):
        """Called after each rebalance, before anything of new partitions is handed out."""
        before, self.partitions = self.partitions, sorted(partition for _, partition in new)
        self.empty_batches = 0
        if self.partitions != before:
            self.say("is assigned" if self.partitions else "is waiting for an assignment and has")

    @gen.coroutine
    def work(self, until):
        """Add flights up until it is time to leave the group."""
        while not until():
            # Asking for more says that the last flights are handled, and so they are committed.
            flights = yield self.consumer.consume(self.topic)
            for flight in flights:
                self.summary.add(flight)
            self.progress.add_consumed(self.name, len(flights))
            self.empty_batches = 0 if flights else self.empty_batches + 1
        self.say("leaves the group and releases")
        self.consumer.acknowledge(self.topic)
        yield self.consumer.close()
        self.partitions = []

    def say(self, what):
        noun = "partition " if len(self.partitions) == 1 else "partitions "
        share = noun + ", ".join(map(str, self.partitions)) if self.partitions else "no partitions"
        handled = self.progress.consumed_by[self.name]
        self.progress.say("{} {} {} ({:,} flights so far)".format(self.name, what, share, handled))


class Flights:
    """Sends `total` flights to a topic and reads them back; `options` are for the consumers.

    ``sent`` sums up what was sent, ``summary`` what came.
    """

    GROUP_KIND = "a consumer group of two members"
    SHOWS_STATISTICS = True

    def __init__(self, brokers, topic, total, **options):
        self.brokers, self.topic, self.total = brokers, topic, total
        self.sent, self.summary = flight_data.Summary(total), flight_data.Summary(total)
        self.progress = Progress(total, MEMBERS)
        self.producer = kiel.Producer(brokers, key_maker=lambda flight: flight["tailnum"])
        self.group = "flights-" + uuid.uuid4().hex[:8]
        self.first, self.second = [
            Member(name, self.create_consumer, topic, self.summary, self.progress, **options) for name in MEMBERS
        ]
        self.partitions = {}
        self.read_again = []
        self._closing = None

    def create_consumer(self, name, **options):
        return kiel.ManagedConsumer(
            self.brokers, self.group, membership_protocol=kiel.CooperativeStickyProtocol, **options
        )

    @gen.coroutine
    def run(self):
        """Produce and consume, until all have ended or one has failed."""
        flights = flight_data.flights(self.total)
        try:
            yield self.producer.connect()
            # A producer that asks for a topic creates it, if the brokers are set to do that.
            self.partitions = yield self.producer.cluster.topic(self.topic, timeout_ms=10000)
            size = "1 partition" if len(self.partitions) == 1 else "%d partitions" % len(self.partitions)
            self.progress.say(
                "Sending {:,} flights through a topic with {} to {}:".format(self.total, size, self.GROUP_KIND)
            )
            yield self.first.consumer.connect()
            yield self.first.consumer.wait_until_ready()
            self.progress.start()
            yield all_of(
                produce(self.producer, self.topic, flights, self.sent, self.progress),
                self.first.work(until=self.first_may_leave),
                self.second_member(),
            )
            self.progress.stop()
            if self.SHOWS_STATISTICS:
                self.read_again = yield consumer_throughput.rates(
                    self.brokers, self.topic, lambda: self._closing is not None)
        finally:
            self.progress.stop()
            yield self.close()
            flights.close()

    @gen.coroutine
    def second_member(self):
        """Joins the group after a third of the flights."""
        while self.progress.consumed < self.total // 3:
            self.producer.check_usable()
            yield gen.sleep(0.01)
        self.progress.say("member 2 joins the group")
        yield self.second.consumer.connect()
        yield self.second.work(until=self.second_may_leave)

    def first_may_leave(self):
        """After two thirds of the flights, when the second member has at least half of the partitions."""
        return self.is_over() or (
            self.progress.consumed >= self.total * 2 // 3
            and self.second.partitions is not None
            and len(self.first.partitions) - len(self.second.partitions) <= 1
        )

    def second_may_leave(self):
        """When all flights have come, and nothing more of any partition does, lest a flight comes twice."""
        return self.is_over() or (
            self.progress.all_are_consumed
            and len(self.second.partitions or ()) == len(self.partitions)
            and self.second.empty_batches > LOOKS
        )

    def is_over(self):
        """Whether the flights that still are missing have been waited for long enough."""
        return self.progress.all_are_produced and self.progress.idle_seconds > PATIENCE

    def faults(self):
        """What is wrong with what came, as lines to be shown."""
        faults = []
        for what, ids in ("are missing", self.summary.missing()), ("were duplicated", self.summary.doubled()):
            if ids:
                shown = ", ".join(str(number) for number in ids[:10]) + (", ..." if len(ids) > 10 else "")
                faults.append("{:,} flights {}: {}".format(len(ids), what, shown))
        if not faults and self.summary.busiest(None) != self.sent.busiest(None):
            faults.append("the consumed records differ from the produced records: the totals do not match")
        return faults

    def close(self):
        """Close all clients, however often this is called; whoever waits for one gets an error."""
        if self._closing is None:
            clients = [self.producer, self.first.consumer, self.second.consumer]
            self._closing = gen.multi([client.close(timeout_ms=5000) for client in clients])
        return self._closing


class GroupedFlights(Flights):
    """The same trial for a consumer group that ZooKeeper coordinates. `options` must include `zk_hosts`."""

    GROUP_KIND = "a ZooKeeper group that allocates by weight (1:3)"
    SHOWS_STATISTICS = False

    def create_consumer(self, name, **options):
        # The allocator reads the weight from the member name, which starts with the client id.
        client_id = "weight-%d" % WEIGHTS[name]
        return kiel.GroupedConsumer(self.brokers, self.group, allocator_fn=by_weight, client_id=client_id, **options)


@gen.coroutine
def all_of(*futures):
    """Wait for all, or until one fails."""
    for each in futures:
        # If one fails, the clients are closed; what becomes of the others then is no news.
        each.add_done_callback(lambda ended: ended.exception())
    waiting = gen.WaitIterator(*futures)
    while not waiting.done():
        yield waiting.next()


def show_statistics(flights):
    """Print the busiest airlines and the throughput."""
    names, line = flight_data.airlines(), "{:<8}  {:<28}  {:>8}  {:>12}"
    print()
    print(line.format("carrier", "airline", "flights", "minutes late"))
    for carrier, count, late in flights.summary.busiest():
        print(line.format(carrier, names[carrier], "{:,}".format(count), "-" if late is None else "%.1f" % late))
    print()
    for rate in flights.progress.rates() + flights.read_again:
        print("{} {:,} flights in {:.1f} s: {:,.0f} per second".format(*rate))


def report(flights):
    """Print what came of it; gives the exit code."""
    if flights.SHOWS_STATISTICS:
        show_statistics(flights)
    print(" and ".join("%s read %s" % (name, "{:,}".format(n)) for name, n in flights.progress.consumed_by.items()))
    faults = flights.faults()
    for fault in faults:
        print(fault)
    if faults:
        return 1
    print("All {:,} flights were consumed with no duplicates, and the totals match.".format(flights.total))
    return 0


def run_stages(brokers, zk_hosts, options):
    """Run the ManagedConsumer stage, and with `zk_hosts` the GroupedConsumer stage. Return the exit code."""
    settings = session(options.session_timeout_ms)
    if options.topic != NEW_TOPIC:
        settings.update(SKIP_EXISTING)
    code = run(Flights(brokers, options.topic, options.flights, **settings))
    if code or not zk_hosts:
        return code
    print()
    settings = dict(SKIP_EXISTING, zk_hosts=zk_hosts)
    if options.session_timeout_ms:
        settings["zk_session_timeout_ms"] = options.session_timeout_ms
    return run(GroupedFlights(brokers, options.topic, min(options.flights, GROUPED_FLIGHTS), **settings))


def run(flights):
    """Give the exit code: 0 if every flight came once, 1 if not or if something failed, 130 after Ctrl-C."""
    loop = ioloop.IOLoop(make_current=False)
    interrupted = []

    def interrupt():
        # Whoever presses Ctrl-C twice has no patience left.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        # A member that has to go in the middle of a rebalance may not get everything committed: no news here.
        logging.disable(logging.CRITICAL)
        interrupted.append(True)
        flights.close()

    on_signal(signal.SIGINT, interrupt, loop)
    try:
        loop.run_sync(flights.run)
    except kiel.KielError as error:
        if not interrupted:
            print(error, file=sys.stderr)
            if isinstance(error, kiel.UnknownTopicError):
                hint = "The brokers do not auto-create topics. Create one and pass it with --topic."
                print(hint, file=sys.stderr)
            return 1
    finally:
        loop.close()
        # On Windows, closing the loop does not remove the handler.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if interrupted:
        print("interrupted", file=sys.stderr)
        return 130
    return report(flights)


def session(timeout_ms):
    """Settings of a consumer for a session time-out, or for None."""
    return dict(session_timeout_ms=timeout_ms, heartbeat_interval_ms=timeout_ms // 3) if timeout_ms else {}


def main():
    parser = argparse.ArgumentParser(description="Send flights through Kafka and check for lost or duplicate records.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", help="bootstrap brokers (default: an embedded cluster)")
    parser.add_argument("--zookeeper", metavar="HOST:PORT,...", help="ZooKeeper hosts for the GroupedConsumer stage")
    parser.add_argument("--topic", default=NEW_TOPIC, help="topic (default: a new one)")
    parser.add_argument("--partitions", type=int, default=8, help="partitions on the embedded cluster (default: 8)")
    parser.add_argument("--flights", type=int, default=flight_data.TOTAL, metavar="N", help="only the first N flights")
    parser.add_argument("--session-timeout-ms", type=int, metavar="MS", help="session timeout of the consumers")
    options = parser.parse_args()
    if not 1 <= options.flights <= flight_data.TOTAL:
        parser.error("--flights must be from 1 to %d" % flight_data.TOTAL)
    logging.basicConfig(format="%(levelname)s: %(message)s")
    try:
        flight_data.folder()
        if options.brokers:
            return run_stages(options.brokers, options.zookeeper, options)
        with EmbeddedCluster(brokers=3) as cluster, EmbeddedZooKeeper() as zookeeper:
            cluster.create_topic(options.topic, options.partitions)
            return run_stages(cluster.brokers, options.zookeeper or zookeeper.hosts, options)
    except (flight_data.NoData, kiel.KielError) as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
