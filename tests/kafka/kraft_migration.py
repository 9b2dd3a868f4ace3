"""A real Kafka cluster that starts in ZooKeeper mode, and migrates to KRaft by Kafka's own procedure."""

import json
import os
import socket

from tests.support import admin, maven, process
from tests.support.group_znodes import session
from tests.support.kafka import START_SECONDS, KafkaServers, free_ports, write_properties
from tests.support.waiting import block_until

CONTROLLER_ID = 100


class MigratingCluster(KafkaServers):
    """Two brokers of Kafka 3.9, restarted one at a time, and a dedicated controller. Every method blocks."""

    def __init__(self, zookeeper):
        super().__init__(maven.KAFKA_WITH_ZOOKEEPER, brokers=2, zookeeper=zookeeper)
        self._controller = process.Server("kiel-controller-")
        self._controller_address = "127.0.0.1:%d" % free_ports(1)[0]
        self._controller_config = os.path.join(self._controller.directory, "server.properties")
        self._quorum = {
            "controller.quorum.voters": "%d@%s" % (CONTROLLER_ID, self._controller_address),
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "PLAINTEXT",
        }

    def stop(self):
        super().stop()
        self._controller.close()

    def migrate_metadata(self):
        """Let the controller copy the metadata. The brokers stay in ZooKeeper mode."""
        migrating = {"zookeeper.metadata.migration.enable": "true", "zookeeper.connect": self.zookeeper}
        self._configure_controller(migrating)
        options = ["--cluster-id=" + self._read_znode("/cluster/id")["id"], "--config", self._controller_config]
        process.run(self._java("kafka.tools.StorageTool") + ["format"] + options, timeout=START_SECONDS)
        self._restart_controller()
        for broker_id in self._ports:
            settings = dict(self._settings(broker_id), **self._quorum)
            settings.update(migrating)
            settings["inter.broker.protocol.version"] = "3.9"
            self._restart_broker(broker_id, settings)

        def is_copied():
            return self._read_znode("/migration")["kraft_metadata_offset"] > 0

        block_until(is_copied, START_SECONDS, interval=0.5, describe=self._controller.log)

    def switch_brokers_to_kraft(self):
        for broker_id in self._ports:
            self._restart_broker(broker_id, self._kraft_settings(broker_id))

    def finalize_migration(self):
        self._configure_controller({})
        self._restart_controller()

    def upgrade(self, version):
        """Upgrade the migrated cluster, and finalize the upgrade."""
        self.version = version
        self._restart_controller()
        for broker_id in self._ports:
            self._restart_broker(broker_id, self._kraft_settings(broker_id))
        release = version.rpartition(".")[0]
        self.tool("org.apache.kafka.tools.FeatureCommand", ["upgrade", "--release-version", release], timeout=180)

    def _kraft_settings(self, broker_id):
        settings = dict(self._settings(broker_id), **self._quorum)
        del settings["zookeeper.connect"]
        settings["node.id"] = settings.pop("broker.id")
        settings["process.roles"] = "broker"
        return settings

    def _restart_broker(self, broker_id, settings):
        self.shut_down(broker_id)
        write_properties(self._path(broker_id, "server.properties"), settings)
        self.start_broker(broker_id, self.version)
        admin.wait_for_metadata(self._running_ports(), lambda _, each: len(each.isr_nodes) == len(self._ports))

    def _configure_controller(self, extra):
        settings = {
            "process.roles": "controller",
            "node.id": CONTROLLER_ID,
            "listeners": "CONTROLLER://" + self._controller_address,
            "log.dirs": os.path.join(self._controller.directory, "data"),
        }
        settings.update(self._quorum)
        settings.update(extra)
        write_properties(self._controller_config, settings)

    def _restart_controller(self):
        if self._controller.running:
            self._controller.stop()
        self._controller.start(self._java("kafka.Kafka") + [self._controller_config])
        host, port = self._controller_address.split(":")

        def is_listening():
            assert self._controller.running, self._controller.log()[-4000:]
            socket.create_connection((host, int(port))).close()
            return True

        block_until(is_listening, START_SECONDS, retry_on=socket.error)

    def _read_znode(self, path):
        with session(self.zookeeper) as client:
            return json.loads(client.get(path)[0])
