"""Runs transactions with other clients: Java's, in a subprocess, and librdkafka.

Both classes have the same blocking methods. Values are integers, and all records are in partition 0.
"""

import os
import subprocess
import threading

import confluent_kafka

from tests.support import java, process

SOURCE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "Transactions.java")
# The JVM starts slowly on a busy machine.
TIMEOUT_SECONDS = 60


class JavaTransactions:
    """One Java process, which the caller must close. It exits on an error, and ``_request`` then fails an assertion."""

    def __init__(self, servers):
        command = java.command(SOURCE) + [",".join(servers.bootstrap)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **process.OWN_GROUP)

    def close(self):
        try:
            self._process.stdin.close()
            self._process.wait(TIMEOUT_SECONDS)
        finally:
            self._process.kill()
            self._process.wait()
            self._process.stdout.close()

    def _request(self, *words):
        kill_timer = threading.Timer(TIMEOUT_SECONDS, self._process.kill)
        kill_timer.start()
        try:
            self._process.stdin.write((" ".join(str(word) for word in words) + "\n").encode("ascii"))
            self._process.stdin.flush()
            response = self._process.stdout.readline().decode("ascii")
        finally:
            kill_timer.cancel()
        assert response.startswith("="), "%s: no response; see the Java process's stderr" % (words,)
        return response[1:].rstrip("\n")

    def begin(self, transactional_id):
        self._request("begin", transactional_id)

    def write(self, transactional_id, topic, value):
        """Produce the value in that producer's open transaction, in a batch of its own."""
        self._request("write", transactional_id, topic, value)

    def commit(self, transactional_id):
        self._request("commit", transactional_id)

    def abort(self, transactional_id):
        self._request("abort", transactional_id)

    def read(self, topic):
        """Return the committed values up to the last stable offset."""
        return [int(value) for value in self._request("read", topic).split()]

    def committed(self, group, topic):
        """Return the group's committed (offset, metadata)."""
        offset, metadata = self._request("committed", group, topic).split(" ", 1)
        return int(offset), metadata

    def consume_in_txn(self, group, topic, count, metadata):
        """Join the group, consume and return the next `count` values, and commit their offsets in a transaction."""
        return [int(value) for value in self._request("work", group, topic, count, metadata).split()]


class LibrdkafkaTransactions:
    def __init__(self, servers):
        self._servers = {"bootstrap.servers": ",".join(servers.bootstrap)}
        self._producers = {}

    def close(self):
        """Drop the producers. confluent-kafka closes a client when its last reference is gone."""
        self._producers.clear()

    def _producer(self, transactional_id):
        if transactional_id not in self._producers:
            settings = dict(self._servers, **{"transactional.id": transactional_id, "linger.ms": 0})
            producer = confluent_kafka.Producer(settings)
            self._producers[transactional_id] = producer
            producer.init_transactions(TIMEOUT_SECONDS)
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
        assert producer.flush(TIMEOUT_SECONDS) == 0

    def commit(self, transactional_id):
        self._producer(transactional_id).commit_transaction(TIMEOUT_SECONDS)

    def abort(self, transactional_id):
        self._producer(transactional_id).abort_transaction(TIMEOUT_SECONDS)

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
            (result,) = consumer.committed([confluent_kafka.TopicPartition(topic, 0)], TIMEOUT_SECONDS)
        finally:
            consumer.close()
        # confluent-kafka 2.16 reads another client's metadata past its end. The tests end theirs with a period.
        try:
            metadata = result.metadata
        except UnicodeDecodeError as error:
            metadata = error.object.decode("utf-8", "replace")
        text, period, _ = metadata.partition(".")
        return result.offset, text + period

    def consume_in_txn(self, group, topic, count, metadata):
        consumer = self._consumer(group)
        producer = self._producer(group + "-librdkafka")
        try:
            consumer.subscribe([topic])
            consumed = [message for message, _ in zip(_messages(consumer), range(count))]
            assert len(consumed) == count
            producer.begin_transaction()
            next_offset = confluent_kafka.TopicPartition(topic, 0, consumed[-1].offset() + 1, metadata)
            producer.send_offsets_to_transaction([next_offset], consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
            producer.commit_transaction(TIMEOUT_SECONDS)
        finally:
            consumer.close()
        return [int(message.value()) for message in consumed]


def _messages(consumer):
    """Yield the messages up to the end of the partition."""
    while True:
        message = consumer.poll(TIMEOUT_SECONDS)
        assert message is not None, "no message arrived within %d s" % TIMEOUT_SECONDS
        if message.error() is None:
            yield message
        elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
            return
        else:
            raise confluent_kafka.KafkaException(message.error())
