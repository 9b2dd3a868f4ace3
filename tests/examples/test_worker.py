"""Workers that share a topic by way of ZooKeeper, as whoever starts them sees it."""
import collections
import os
import re
import signal
import sys
import time

import pytest
from tornado import gen

import kiel
from tests.support import process
from tests.support.flights import EXAMPLES
from tests.support.loop import on_loop
from tests.support.waiting import until

pytestmark = pytest.mark.slow

PARTITIONS = 6
RECORD = re.compile(r"(\S+)\[(\d+)\] (\d+): (\d+)$")


class Worker(process.Server):
    def __init__(self, *arguments):
        super(Worker, self).__init__("worker-")
        self.start([sys.executable, "-u", "-W", "always", os.path.join(EXAMPLES, "worker.py")] + list(arguments))

    @property
    def handled(self):
        """The numbers that it has handled, in its order."""
        matches = [RECORD.match(line) for line in self.log().splitlines()]
        return [int(match.group(4)) for match in matches if match]

    @property
    def share(self):
        """The partitions that it has, by its own word."""
        share = set()
        for line in self.log().splitlines():
            what, _, named = line.partition(" partitions: ")
            if what == "assigned":
                share = set(named.split(", "))
            elif what == "revoked":
                share = share.difference(named.split(", "))
        return share

    def tell(self, number):
        os.kill(self.pid, number)

    def check_end(self):
        """It has ended in order, and has said nothing but what it should."""
        assert self._process.wait() == 0, self.log()
        others = [line for line in self.log().splitlines() if not RECORD.match(line)]
        assert [line for line in others if not re.match("joined as |assigned |revoked ", line)] == []


@pytest.fixture
def start(kafka, zookeeper):
    """Start a worker; all are gone when the test is over."""
    started = []

    def start(topic, *arguments):
        where = ["--brokers", kafka.bootstrap[0], "--zookeeper", zookeeper.address, "--topic", topic, "--group", topic]
        started.append(Worker(*(where + list(arguments))))
        return started[-1]

    yield start
    for worker in started:
        worker.close()


class Numbers(object):
    """Sends 0, 1, 2, ... to a topic until it is stopped; ``count`` is how many."""

    def __init__(self, producer, topic):
        self.count, self._is_over = 0, False
        self._ended = self._send(producer, topic)

    @gen.coroutine
    def _send(self, producer, topic):
        while not self._is_over:
            yield producer.produce(topic, self.count)
            self.count += 1
            yield gen.sleep(0.01)

    def stop(self):
        self._is_over = True
        return self._ended


@on_loop(timeout=60)
def test_two_workers_share_by_weight_and_one_hands_over_in_order(kafka, start):
    kafka.create_topic("work-for-two", partitions=PARTITIONS)
    producer = kiel.Producer(kafka.bootstrap)
    yield producer.connect()
    numbers = Numbers(producer, "work-for-two")
    first, second = start("work-for-two"), start("work-for-two", "--weight", "2")
    yield until(lambda: (len(first.share), len(second.share)) == (2, 4))
    assert not first.share & second.share
    before = len(first.handled), len(second.handled)
    yield until(lambda: len(first.handled) > before[0] + 20 and len(second.handled) > before[1] + 20)

    # Numbers go on coming while the first one ends.
    sent = numbers.count
    first.tell(signal.SIGTERM)
    yield until(lambda: not first.running and len(second.share) == PARTITIONS)
    first.check_end()
    yield until(lambda: numbers.count > sent)
    yield numbers.stop()
    yield until(lambda: len(first.handled) + len(second.handled) >= numbers.count)
    second.tell(signal.SIGINT)
    second.check_end()
    assert sorted(first.handled + second.handled) == list(range(numbers.count))
    yield producer.close()


def test_the_counter_has_three_workers_share_numbers(kafka, zookeeper):
    kafka.create_topic("counted", partitions=PARTITIONS)
    out = process.run([
        sys.executable, "-u", os.path.join(EXAMPLES, "counter.py"), "--seconds", "0.5", "--topic", "counted",
        "--brokers", kafka.bootstrap[0], "--zookeeper", zookeeper.address, "--group", "counted",
    ])  # fmt: skip
    lines = out.decode("ascii").splitlines()
    ended = [re.match(r"worker (\d) stopped after processing (\d+) numbers", line) for line in lines]
    counts = {match.group(1): int(match.group(2)) for match in ended if match}
    assert sorted(counts) == ["1", "2", "3"]
    assert lines[-1] == "All %d numbers were processed, with no duplicates." % sum(counts.values())


@pytest.mark.embedded
def test_counter_runs_without_java(monkeypatch):
    monkeypatch.setenv("PATH", "")
    out = process.run([sys.executable, "-u", os.path.join(EXAMPLES, "counter.py"), "--seconds", "0.2"])
    assert re.match(r"All [1-9]\d* numbers were processed, with no duplicates", out.decode("ascii").splitlines()[-1])


def test_a_worker_without_a_kafka():
    worker = Worker("--brokers", "127.0.0.1:1")
    try:
        end = time.time() + 60
        while worker.running:
            assert time.time() < end, worker.log()
            time.sleep(0.02)
        assert "no broker could be reached" in worker.log() and "Traceback" not in worker.log()
    finally:
        worker.close()


def test_shares_by_weight(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    from worker import by_weight

    members = ["weight-1@a:1-0", "weight-1@b:1-0", "weight-3@a:2-0"]
    partitions = sorted("%s:%d" % (topic, number) for topic in ("orders", "returns") for number in range(5))
    shares = by_weight(members, partitions)
    given = collections.Counter(
        "%s:%d" % (topic, number) for share in shares.values() for topic in share for number in share[topic]
    )
    assert given == collections.Counter(partitions)
    assert [sum(map(len, shares[member].values())) for member in members] == [2, 2, 6]
