"""The console producer and consumer that come with each Kafka, and a look at what its broker has on disk."""
import os

from kiel.protocol import records
from kiel.protocol.primitives import Span
from tests.support import maven, process
from tests.support.kafka import KafkaServers
from tests.support.old_kafka import OldKafka
from tests.support.zookeeper import KAFKA as LAST_WITH_ZOOKEEPER

TIMEOUT_SECONDS = 90
# What the consumer prints before the key, and the first Kafka whose consumer does.
PRINTED = (("timestamp", (0, 10)), ("headers", (2, 7)))


def number_of(version):
    return tuple(int(part) for part in version.split("."))


VERSIONS = tuple(sorted(maven.SCALA, key=number_of)) + (LAST_WITH_ZOOKEEPER, maven.KAFKA)


def kafka_with_consoles(version, zookeeper, partitions=1):
    """One broker of that version, to be entered. Those with the old way of keeping a cluster use `zookeeper`."""
    if version in maven.SCALA:
        return OldKafkaWithConsoles(version, zookeeper, {"num.partitions": partitions})
    return KafkaWithConsoles(version, config={"num.partitions": partitions})


class Consoles(object):
    """A broker's tools. Its topics are made when they are first asked for."""

    @property
    def number(self):
        return number_of(self.version)

    @property
    def magic(self):
        """The message format that it keeps."""
        return 0 if self.number < (0, 10) else 1 if self.number < (0, 11) else 2

    @property
    def codecs(self):
        """The names of those that it knows."""
        return ("none", "gzip", "snappy", "lz4") + (("zstd",) if self.number >= (2, 1) else ())

    @property
    def consumers(self):
        """Those it has: "scala", which goes by ZooKeeper, and "java"."""
        return (("scala",) if self.number < (2,) else ()) + (("java",) if self.number >= (0, 9) else ())

    def write(self, topic, contents, codec):
        """Have the console producer write [(key, value)], as one batch if that isn't too large.

        Keys are bytes or None, values are bytes; neither has tabs or line breaks.
        """
        # A line without a tab is an error; ignored, it is a value without a key.
        lines = [value if key is None else key + b"\t" + value for key, value in contents]
        arguments = ["--topic", topic, "--compression-codec", codec, "--request-required-acks=-1"]
        arguments += self._properties("reader", ["parse.key=true", "ignore.error=true"])
        self._produce(arguments, b"".join(line + b"\n" for line in lines))

    def read(self, topic, count, consumer):
        """A console consumer's lines for the first `count` records, each a list of bytes.

        That is the timestamp and the headers, where that version prints them, key and value ("null" for None).
        """
        arguments = ["--topic", topic, "--from-beginning", "--max-messages", str(count)]
        names = [name for name, since in PRINTED if self.number >= since] + ["key"]
        arguments += self._properties("formatter", ["print.%s=true" % name for name in names])
        return [line.split(b"\t") for line in self._consume(arguments, consumer).splitlines()]

    def segment(self, topic):
        """The bytes of the first file of a topic's log."""
        with open(os.path.join(self._data, topic + "-0", "%020d.log" % 0), "rb") as source:
            return source.read()

    def _properties(self, whose, properties):
        option = "--%s-property" % whose if self.number >= (4,) else "--property"
        return [part for each in properties for part in (option, each)]


class OldKafkaWithConsoles(Consoles, OldKafka):
    @property
    def _data(self):
        return os.path.join(self._server.directory, "data")

    def _produce(self, arguments, lines):
        command = self.java("kafka.tools.ConsoleProducer") + ["--broker-list", self.bootstrap[0]]
        process.run(command + arguments, lines, TIMEOUT_SECONDS)

    def _consume(self, arguments, consumer):
        command = self.java("kafka.tools.ConsoleConsumer")
        if consumer == "scala":
            command += ["--zookeeper", self.zookeeper]
        else:
            command += ["--bootstrap-server", self.bootstrap[0]]
            command += ["--new-consumer"] if self.number < (0, 10) else []
        return process.run(command + arguments, timeout=TIMEOUT_SECONDS)


class KafkaWithConsoles(Consoles, KafkaServers):
    @property
    def _data(self):
        return self._path(1, "data")

    def _produce(self, arguments, lines):
        package = "org.apache.kafka" if self.number >= (4,) else "kafka"
        self.tool(package + ".tools.ConsoleProducer", arguments, lines, TIMEOUT_SECONDS)

    def _consume(self, arguments, consumer):
        return self.tool("org.apache.kafka.tools.consumer.ConsoleConsumer", arguments, timeout=TIMEOUT_SECONDS)


def batches(segment):
    """What kiel makes of a segment's bytes: a list of Batches and MessageSets."""
    return list(records.batches(Span(segment, 0, len(segment))))
