"""The web application: processes that share a topic, as whoever starts them sees it."""
import collections
import json
import os
import signal
import socket
import sys
import threading
import time
from urllib import error, request

import pytest

from tests.support.embedded import embedded_cluster
from tests.support.flights import EXAMPLES
from tests.support.kafka import free_ports
from tests.support.process import ProcessError, Server, run, without_stall_warnings

SCRIPT = os.path.join(EXAMPLES, "webapp.py")
PARTITIONS = 4
NO_PROXY = request.build_opener(request.ProxyHandler({}))

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


class Process(Server):
    """One process of the application."""

    def __init__(self, brokers, *arguments):
        super(Process, self).__init__("webapp-")
        (self.port,) = free_ports(1)
        self.start([
            sys.executable, "-W", "always", SCRIPT, "--brokers", brokers, "--port", str(self.port),
            "--session-timeout-ms", "20000",
        ] + list(arguments))  # fmt: skip

    def wait_until_it_serves(self):
        until(lambda: "serving on 127.0.0.1:%d\n" % self.port in self.log() or not self.running)
        assert self.running, self.log()

    def ask(self, path="/", data=None):
        answer = NO_PROXY.open("http://127.0.0.1:%d%s" % (self.port, path), data, timeout=30)
        try:
            return json.loads(answer.read().decode("utf-8"))
        finally:
            answer.close()

    def vote(self, vote):
        return self.ask(data=vote.encode("utf-8"))

    @property
    def counts(self):
        return collections.Counter(self.ask())

    @property
    def share(self):
        return self.ask("/health")["assigned"].get("votes", [])

    @property
    def positions(self):
        partitions = self.ask("/health")["partitions"].get("votes", {})
        return {int(number): each["position"] for number, each in partitions.items()}

    def end(self, number):
        """Have it end in order: how many votes it has counted, by its own word."""
        assert self.stop(number) == 0, self.log()
        lines = without_stall_warnings(self.log()).splitlines()
        # Nothing was left open, and nothing went wrong.
        assert [line for line in lines if not line.startswith(("INFO: ", "serving on ", "counted "))] == []
        return int(lines[-1].split()[1])


def until(condition, seconds=60):
    end = time.time() + seconds
    while not condition():
        assert time.time() < end, "it did not come to that in %s s" % seconds
        time.sleep(0.02)


@pytest.fixture
def cluster():
    with embedded_cluster() as made:
        made.create_topic("votes", PARTITIONS)
        yield made


@pytest.fixture
def start(cluster):
    """Start a process of the application; all are gone when the test is over."""
    started = []

    def start(*arguments):
        started.append(Process(cluster.bootstrap, *arguments))
        started[-1].wait_until_it_serves()
        return started[-1]

    yield start
    for process in started:
        process.close()


class Voter(object):
    """Votes at one process after another until it is stopped; ``ends`` has what each partition must be read up to."""

    def __init__(self, *processes):
        self.processes, self.sent, self.ends = processes, 0, dict.fromkeys(range(PARTITIONS), 0)
        self._stopped, self._thread = threading.Event(), threading.Thread(target=self._go_on)

    def vote(self):
        answer = self.processes[self.sent % len(self.processes)].vote("vote %d" % self.sent)
        self.ends[answer["partition"]] = answer["offset"] + 1
        self.sent += 1

    def _go_on(self):
        while not self._stopped.is_set():
            self.vote()

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *exception):
        self._stopped.set()
        self._thread.join()


def test_two_processes_share_the_partitions_and_hand_them_over_in_order(start):
    first, second = start(), start()
    until(lambda: len(first.share) == len(second.share) == 2)
    assert sorted(first.share + second.share) == list(range(PARTITIONS))
    early = Voter(first, second)
    for _ in range(40):
        early.vote()
    until(lambda: sum((first.counts + second.counts).values()) == early.sent)
    assert first.counts and second.counts

    # Votes go on coming while the first one ends.
    with Voter(second) as late:
        until(lambda: late.sent > 20)
        by_first = first.end(signal.SIGTERM)
        until(lambda: second.share == list(range(PARTITIONS)))
    until(lambda: second.positions == {number: max(early.ends[number], late.ends[number]) for number in late.ends})
    assert by_first > 0 and sum(early.ends.values()) == early.sent
    assert by_first + second.end(signal.SIGINT) == early.sent + late.sent


def test_a_request_that_is_open_when_the_process_ends_is_answered(cluster, start):
    process = start()
    cluster.track_requests()
    cluster.push_errors("produce", ["REQUEST_TIMED_OUT"] * 8)
    answers = []
    voter = threading.Thread(target=lambda: answers.append(process.vote("blue")))
    voter.start()
    until(lambda: cluster.requests("produce"))
    process.end(signal.SIGTERM)
    voter.join()
    assert len(answers) == 1 and answers[0]["offset"] == 0 and len(cluster.requests("produce")) == 9


def test_another_group_counts_for_itself(start):
    first, second = start(), start("--group", "others")
    until(lambda: first.share == second.share == list(range(PARTITIONS)))
    first.vote("blue")
    until(lambda: first.counts == second.counts == {"blue": 1})


def test_vote_that_is_not_utf8_is_refused_and_holds_no_partition(start):
    process = start()
    with pytest.raises(error.HTTPError, match="400: A vote must be UTF-8 text") as refusal:
        process.ask(data=b"caf\xe9")
    refusal.value.close()
    process.vote("café")
    until(lambda: process.counts == {"café": 1})
    assert sum(process.positions.values()) == 1


def test_busy_port_is_reported(cluster):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(ProcessError, match="Cannot listen on 127.0.0.1:%d: .* Try another --port" % port):
            run([sys.executable, SCRIPT, "--brokers", cluster.bootstrap, "--port", str(port)])


def test_serves_requests_while_kafka_is_down(refusing_address):
    process = Process(refusing_address)
    try:
        process.wait_until_it_serves()
        until(lambda: "no broker could be reached" in process.log())
        assert process.counts == {} and process.share == []
        assert "Traceback" not in process.log() and "Warning" not in process.log()
    finally:
        process.close()
