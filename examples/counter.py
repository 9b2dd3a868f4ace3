"""Produces numbers while workers join and leave a consumer group, and checks that each number is processed once.

    python examples/counter.py                  on an embedded Kafka and ZooKeeper
    python examples/counter.py --brokers localhost:9092 --zookeeper localhost:2181

The second form requires an existing topic (--topic) with several partitions.

Each worker is a process running examples/worker.py. The workers coordinate only through ZooKeeper; this program reads
their output.
"""

import argparse
import collections
import contextlib
import os
import re
import signal
import sys
import time

from tornado import gen, ioloop, iostream, process

import kiel
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper

HERE = os.path.dirname(os.path.abspath(__file__))
PARTITIONS = 6

# A number is sent so often; a worker can handle one in 10 ms.
PAUSE_SECONDS = 0.02

# How long the last numbers are waited for, and a worker until it is a member.
PATIENCE = 30

HANDLED = re.compile(r"\S+\[(\d+)\] (\d+): ")


class Worker:
    """A process of worker.py. What it has handled is added to `handled`, what else it says is shown.

    ``count`` is how many records that were, ``is_member`` whether it has reached Kafka and ZooKeeper.
    """

    def __init__(self, name, options, handled, weight):
        self.name, self.count, self.is_member = name, 0, False
        self._handled = handled
        command = [sys.executable, "-u", os.path.join(HERE, "worker.py"), "--weight", str(weight)]
        for option in ("brokers", "zookeeper", "topic", "group"):
            command += ["--" + option, getattr(options, option)]
        print("starting %s with weight %d" % (name, weight))
        self._process = process.Subprocess(command, stdout=process.Subprocess.STREAM)
        self.ended = self._read()

    @gen.coroutine
    def _read(self):
        """Take in its lines, until it has ended."""
        try:
            while True:
                line = (yield self._process.stdout.read_until(b"\n")).decode("utf-8").strip()
                match = HANDLED.match(line)
                if match:
                    self._handled[tuple(map(int, match.groups()))] += 1
                    self.count += 1
                else:
                    self.is_member = self.is_member or line.startswith("joined as ")
                    print("    %s %s" % (self.name, line))
        except iostream.StreamClosedError:
            self._process.proc.wait()

    @gen.coroutine
    def stop(self):
        """Have it end in order."""
        print("stopping %s" % self.name)
        self._process.proc.terminate()
        yield self.ended
        print("%s stopped after processing %d numbers" % (self.name, self.count))

    def end(self):
        """Have it end if it hasn't, and wait for that."""
        if self._process.proc.poll() is None:
            self._process.proc.terminate()
            self._process.proc.wait()


class Show:
    """``sent`` has the (partition, offset) of each number that was sent; ``handled`` how often each was handled."""

    def __init__(self, options):
        self.options = options
        self.sent, self.handled, self.workers = set(), collections.Counter(), []
        self._is_over = False

    @gen.coroutine
    def run(self):
        producer = kiel.Producer(self.options.brokers)
        yield producer.connect()
        sending = self.send(producer)
        yield self.add_worker(weight=1)
        yield self.add_worker(weight=2)
        yield self.add_worker(weight=1)
        yield self.workers[0].stop()
        yield gen.sleep(self.options.seconds)
        self._is_over = True
        yield sending
        yield producer.close()
        yield until(lambda: self.sent.issubset(self.handled))
        for worker in self.workers[1:]:
            yield worker.stop()

    @gen.coroutine
    def send(self, producer):
        while not self._is_over:
            written = yield producer.produce(self.options.topic, len(self.sent))
            self.sent.add((written.partition, written.offset))
            yield gen.sleep(PAUSE_SECONDS)

    @gen.coroutine
    def add_worker(self, weight):
        """Start one, and see for a while how it goes."""
        worker = Worker("worker %d" % (len(self.workers) + 1), self.options, self.handled, weight)
        self.workers.append(worker)
        yield until(lambda: worker.is_member or worker.ended.done())
        if not worker.is_member:
            raise kiel.KielError("%s could not join the consumer group" % worker.name)
        yield gen.sleep(self.options.seconds)

    def report(self):
        """Print what came of it; gives the exit code."""
        missing = len(self.sent.difference(self.handled))
        doubled = sum(self.handled[place] > 1 for place in self.sent)
        if missing or doubled:
            print("Of %d numbers, %d were missing and %d were duplicated." % (len(self.sent), missing, doubled))
            return 1
        print("All %d numbers were processed, with no duplicates." % len(self.sent))
        return 0


@gen.coroutine
def until(condition):
    """Wait until `condition()` is true, but not for ever."""
    end = time.time() + PATIENCE
    while not condition() and time.time() < end:
        yield gen.sleep(0.05)


@contextlib.contextmanager
def servers(options):
    """Start an embedded cluster and ZooKeeper, unless the options name brokers."""
    if options.brokers:
        yield
        return
    with EmbeddedCluster() as cluster, EmbeddedZooKeeper() as zookeeper:
        cluster.create_topic(options.topic, PARTITIONS)
        options.brokers = cluster.bootstrap
        options.zookeeper = ",".join(zookeeper.hosts)
        yield


def main():
    parser = argparse.ArgumentParser(description="Rebalance a consumer group and check for lost or duplicate records.")
    parser.add_argument("--brokers", metavar="HOST:PORT,...", help="bootstrap brokers (default: an embedded cluster)")
    parser.add_argument("--zookeeper", metavar="HOST:PORT,...", default="localhost:2181", help="used with --brokers")
    parser.add_argument("--topic", default="numbers")
    parser.add_argument("--group", default="counter", help="consumer group of the workers")
    parser.add_argument("--seconds", type=float, default=3, help="time between membership changes (default: 3)")
    options = parser.parse_args()
    if sys.platform == "win32":
        sys.exit("counter.py needs POSIX pipes and SIGTERM; on Windows, run examples/worker.py in several terminals.")
    # Whatever ends this program ends the workers as well.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    loop = ioloop.IOLoop(make_current=False)
    show = Show(options)
    try:
        with servers(options):
            try:
                loop.run_sync(show.run)
            finally:
                for worker in show.workers:
                    worker.end()
        return show.report()
    except kiel.KielError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("interrupted")
    finally:
        loop.close()


if __name__ == "__main__":
    sys.exit(main())
