"""A real Kafka of before KRaft on this machine, with a ZooKeeper that is there: one broker, from Maven's jars."""
import contextlib
import os
import time

from tests.support import admin, java, needs, process
from tests.support.kafka import JVM, SMALL, START_SECONDS, free_ports

# A topic is made when it is first asked for, with so many partitions.
PARTITIONS = 2


class OldKafka(object):
    """`version` is one of maven.SCALA; `zookeeper` the address of a ZooKeeperServer."""

    def __init__(self, version, zookeeper, config=None, jvm=JVM):
        needs.kafka(version)
        self.version, self.config = version, config or {}
        self.port = free_ports(1)[0]
        self.bootstrap = ["127.0.0.1:%d" % self.port]
        self._jvm = jvm
        # A chroot of its own, because ZooKeeper still has the registration of an earlier broker.
        self.zookeeper = "%s/kafka-%s-%d" % (zookeeper, version, self.port)
        self._server = process.Server("kiel-kafka-%s-" % version)

    def __enter__(self):
        try:
            self.start()
            self._wait()
        except BaseException:
            self._server.close()
            raise
        return self

    def __exit__(self, *exc_info):
        self._server.close()

    def start(self):
        """Start the process with the current ``config``, also after ``shut_down``. This does not wait for it."""
        path = os.path.join(self._server.directory, "server.properties")
        with open(path, "w") as target:
            target.write("".join("%s=%s\n" % item for item in sorted(self._settings().items())))
        self._server.start(self.java("kafka.Kafka") + [path])

    def java(self, class_name):
        """The command that runs one of its classes."""
        return java.launcher(self.version, self._jvm) + [class_name]

    def shut_down(self):
        """SIGTERM: it hands over its partitions and exits."""
        self._server.stop()

    def log(self):
        return self._server.log()

    def _wait(self):
        """Until it can make a topic: it answers sooner than ZooKeeper knows of it."""
        end = time.time() + START_SECONDS
        while not (admin.topics_of(self.port, "first") or {}).get("first"):
            assert self._server.running and time.time() < end, self.log()[-4000:]
            time.sleep(0.05)

    def _settings(self):
        settings = {
            "broker.id": 1,
            "zookeeper.connect": self.zookeeper,
            "log.dirs": os.path.join(self._server.directory, "data"),
            "num.partitions": PARTITIONS,
            "offsets.topic.num.partitions": 3,
            "offsets.topic.replication.factor": 1,
            "auto.create.topics.enable": "true",
            "log.retention.hours": 1000000,
            "group.initial.rebalance.delay.ms": 0,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.num.partitions": 3,
            "zookeeper.session.timeout.ms": 60000,
            "transaction.state.log.min.isr": 1,
        }
        if self.version.startswith("0.8"):
            settings.update({"host.name": "127.0.0.1", "advertised.host.name": "127.0.0.1", "port": self.port})
        else:
            settings["listeners"] = "PLAINTEXT://127.0.0.1:%d" % self.port
        settings.update(SMALL)
        settings.update(self.config)
        return settings


@contextlib.contextmanager
def three_old_brokers(version, zookeeper, config, topics):
    """Yield the OldKafkas of one cluster. Each of `topics` has PARTITIONS partitions with three replicas."""
    config = dict(config, **{"offsets.topic.replication.factor": 3, "default.replication.factor": 1})
    first, second, third = [OldKafka(version, zookeeper, dict(config, **{"broker.id": each})) for each in (1, 2, 3)]
    second.zookeeper = third.zookeeper = first.zookeeper
    with first, second, third:
        for topic in topics:
            create = "--create --topic %s --partitions %d --replication-factor 3" % (topic, PARTITIONS)
            process.run(first.java("kafka.admin.TopicCommand") + ["--zookeeper", first.zookeeper] + create.split())
        yield first, second, third
