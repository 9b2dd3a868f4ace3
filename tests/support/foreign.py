"""Members of a group that aren't kiel's: Java's consumer in a process of its own, and librdkafka's on a thread.

Both have ``share``, what they own (a set of (topic, partition)), ``handled``, a list of (topic, partition, offset),
and ``is_member``, until they have left.
"""
import os
import subprocess
import threading
import time

lazy import confluent_kafka

from tests.support import java, maven, process

SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "Member.java")
# {the protocol's name: Java's class}
ASSIGNORS = {
    "range": "RangeAssignor",
    "roundrobin": "RoundRobinAssignor",
    "cooperative-sticky": "CooperativeStickyAssignor",
}


LEAVE_SECONDS = 60


class Member(object):
    """Of one group after another."""

    def stop(self):
        """Have it leave, if it hasn't yet, and wait until it has."""
        end = time.time() + LEAVE_SECONDS
        if self.is_member:
            self.leave()
        while self.is_member:
            assert time.time() < end, "it hasn't left after %d s" % LEAVE_SECONDS
            time.sleep(0.01)


class JavaMember(Member):
    """One process, and so one start of Java, for all its groups."""

    def __init__(self, version=maven.KAFKA):
        self.share, self.handled, self.is_member = frozenset(), [], False
        self._process = subprocess.Popen(
            java.command(SOURCE, version), stdin=subprocess.PIPE, stdout=subprocess.PIPE, close_fds=True,
            **process.OWN_GROUP
        )
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def join(self, brokers, group, protocol, topics):
        self.share, self.handled, self.is_member = frozenset(), [], True
        self._tell("join", ",".join(brokers), group, ASSIGNORS[protocol], ",".join(topics))

    def leave(self):
        """Have it leave in order; it is a member until it has."""
        self._tell("leave")

    def close(self):
        self._process.stdin.close()
        overdue = threading.Timer(LEAVE_SECONDS, self._process.kill)
        overdue.start()
        self._process.wait()
        overdue.cancel()
        self._reader.join()
        self._process.stdout.close()

    def _tell(self, *words):
        self._process.stdin.write((" ".join(words) + "\n").encode("ascii"))
        self._process.stdin.flush()

    def _read(self):
        for line in iter(self._process.stdout.readline, b""):
            words = line.decode("ascii").split()
            what, about = words[0], [tuple(word.split(":")) for word in words[1:]]
            if what == "owns":
                self.share = frozenset((topic, int(partition)) for topic, partition in about)
            elif what == "handled":
                self.handled += [(topic, int(partition), int(offset)) for topic, partition, offset in about]
            elif what == "left":
                self.share, self.is_member = frozenset(), False


class LibrdkafkaMember(Member):
    def __init__(self):
        self.share, self.handled, self.is_member = frozenset(), [], False
        self._stopping = threading.Event()

    def join(self, brokers, group, protocol, topics):
        self.share, self.handled, self.is_member = frozenset(), [], True
        settings = {
            "bootstrap.servers": ",".join(brokers),
            "group.id": group,
            "partition.assignment.strategy": protocol,
            "auto.offset.reset": "earliest",
            "auto.commit.interval.ms": 100,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 200,
            "fetch.wait.max.ms": 100,
            "log_level": 0,
        }
        consumer = confluent_kafka.Consumer(settings)
        consumer.subscribe(topics)
        self._stopping.clear()
        threading.Thread(target=self._run, args=(consumer,)).start()

    def leave(self):
        """Have it leave in order; it is a member until it has."""
        self._stopping.set()

    def _run(self, consumer):
        try:
            while not self._stopping.is_set():
                message = consumer.poll(0.05)
                if message is not None and message.error() is None:
                    self.handled.append((message.topic(), message.partition(), message.offset()))
                self.share = frozenset((each.topic, each.partition) for each in consumer.assignment())
        finally:
            consumer.close()
            self.share, self.is_member = frozenset(), False
