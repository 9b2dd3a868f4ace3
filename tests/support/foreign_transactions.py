"""Transactions of others than kiel: Java's clients in a process of their own, and librdkafka's. Python 3 alone.

Both have the same methods, which wait for their end. Values are numbers, and all records are in partition 0.
"""

import os
import subprocess
import threading

import confluent_kafka

from tests.support import java, process

SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "Transactions.java")
# (Java takes its time to start on a machine that is busy.)
SECONDS = 60


class JavaTransactions(object):
    """One process, to be closed. An error there ends it, which ``_ask`` tells."""

    def __init__(self, servers):
        command = java.command(SOURCE) + [",".join(servers.bootstrap)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **process.OWN_GROUP)

    def close(self):
        try:
            self._process.stdin.close()
            self._process.wait(SECONDS)
        finally:
            self._process.kill()
            self._process.wait()
            self._process.stdout.close()

    def _ask(self, *words):
        overdue = threading.Timer(SECONDS, self._process.kill)
        overdue.start()
        try:
            self._process.stdin.write((" ".join(str(word) for word in words) + "\n").encode("ascii"))
            self._process.stdin.flush()
            answer = self._process.stdout.readline().decode("ascii")
        finally:
            overdue.cancel()
        assert answer.startswith("="), "%s: no answer, see what it has written on stderr" % (words,)
        return answer[1:].rstrip("\n")

    def begin(self, transactional_id):
        self._ask("begin", transactional_id)

    def write(self, transactional_id, topic, value):
        """Produce it in the open transaction of that producer, in a batch of its own."""
        self._ask("write", transactional_id, topic, value)

    def commit(self, transactional_id):
        self._ask("commit", transactional_id)

    def abort(self, transactional_id):
        self._ask("abort", transactional_id)

    def read(self, topic):
        """The committed values up to the last stable offset."""
        return [int(value) for value in self._ask("read", topic).split()]

    def committed(self, group, topic):
        """(offset, metadata) of the group"""
        offset, metadata = self._ask("committed", group, topic).split(" ", 1)
        return int(offset), metadata

    def work(self, group, topic, count, metadata):
        """As a member of the group, take the next `count` values, and commit their offsets by a transaction."""
        return [int(value) for value in self._ask("work", group, topic, count, metadata).split()]


class LibrdkafkaTransactions(object):
    def __init__(self, servers):
        self._servers = {"bootstrap.servers": ",".join(servers.bootstrap)}
        self._producers = {}

    def close(self):
        """(Its clients end with their last reference.)"""
        self._producers.clear()

    def _producer(self, transactional_id):
        if transactional_id not in self._producers:
            settings = dict(self._servers, **{"transactional.id": transactional_id, "linger.ms": 0})
            producer = confluent_kafka.Producer(settings)
            self._producers[transactional_id] = producer
            producer.init_transactions(SECONDS)
        return self._producers[transactional_id]

    def _consumer(self, group):
        settings = {
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "isolation.level": "read_committed",
            "fetch.wait.max.ms": 100,
        }
        return confluent_kafka.Consumer(dict(self._servers, **settings))

    def begin(self, transactional_id):
        self._producer(transactional_id).begin_transaction()

    def write(self, transactional_id, topic, value):
        producer = self._producer(transactional_id)
        producer.produce(topic, b"%d" % value, partition=0)
        assert producer.flush(SECONDS) == 0

    def commit(self, transactional_id):
        self._producer(transactional_id).commit_transaction(SECONDS)

    def abort(self, transactional_id):
        self._producer(transactional_id).abort_transaction(SECONDS)

    def read(self, topic):
        consumer = self._consumer("unused")
        try:
            consumer.assign([confluent_kafka.TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING)])
            return [int(message.value()) for message in _messages(consumer)]
        finally:
            consumer.close()

    def committed(self, group, topic):
        consumer = self._consumer(group)
        try:
            (found,) = consumer.committed([confluent_kafka.TopicPartition(topic, 0)], SECONDS)
        finally:
            consumer.close()
        return found.offset, found.metadata

    def work(self, group, topic, count, metadata):
        consumer = self._consumer(group)
        producer = self._producer(group + "-librdkafka")
        try:
            consumer.subscribe([topic])
            taken = [message for message, _ in zip(_messages(consumer), range(count))]
            assert len(taken) == count
            producer.begin_transaction()
            after = confluent_kafka.TopicPartition(topic, 0, taken[-1].offset() + 1, metadata)
            producer.send_offsets_to_transaction([after], consumer.consumer_group_metadata(), SECONDS)
            producer.commit_transaction(SECONDS)
        finally:
            consumer.close()
        return [int(message.value()) for message in taken]


def _messages(consumer):
    """The messages up to the partition's end."""
    while True:
        message = consumer.poll(SECONDS)
        assert message is not None, "nothing came in %d s" % SECONDS
        if message.error() is None:
            yield message
        elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
            return
        else:
            raise confluent_kafka.KafkaException(message.error())
