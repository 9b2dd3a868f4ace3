"""Three real brokers, of which the third can lose its controller or ZooKeeper while clients reach it."""

import asyncio
import contextlib
import json
import socket
import threading

from kazoo.client import KazooClient

from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest
from kiel.protocol.metadata import MetadataRequest
from tests.support import admin
from tests.support.kafka import START_SECONDS, KafkaServers, free_ports
from tests.support.relay import Relay
from tests.support.waiting import block_until

ISOLATED = 3
# With KRaft, this broker is the only controller.
CONTROLLER = 1


class IsolatableServers(KafkaServers):
    """Broker 3 reaches `zookeeper`, or else the KRaft controller, through a relay. Kafka 0.9 works too."""

    def __init__(self, version, zookeeper=None):
        config = {"auto.create.topics.enable": "false", "auto.leader.rebalance.enable": "false"}
        if zookeeper is not None:
            # An isolated Kafka 0.9 blocks a thread with each write that waits for its replicas.
            config.update({"zookeeper.session.timeout.ms": 10000, "num.io.threads": 50})
        super().__init__(version, 3, config, zookeeper)
        self._listener_port, self._relay_port = free_ports(2)
        self._loop = asyncio.new_event_loop()
        # Starting the servers blocks the caller's thread, and needs the relay.
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._relay = None

    def start(self):
        self._thread.start()
        self._relay = self._call(self._start_relay())
        return super().start()

    def stop(self):
        super().stop()
        self._call(self._close_relay())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def cut(self):
        self._loop.call_soon_threadsafe(self._relay.cut)

    def mend(self):
        self._loop.call_soon_threadsafe(self._relay.mend)

    def listed_by(self, broker_id):
        """Return the ids of the brokers that this one lists."""
        with contextlib.suppress(socket.error):
            response = admin.call(self.port(broker_id), MetadataRequest(topics=[]), 0)
            return {each.node_id for each in response.brokers}
        return set()

    def coordinator_of(self, group):
        request = GroupCoordinatorRequest(coordinator_keys=[group], key_type=GROUP)
        return admin.call(self.port(CONTROLLER), request, 0).node_id

    def wait_until_ready(self):
        block_until(lambda: all(len(self.listed_by(each)) == 3 for each in self._ports), START_SECONDS)

    def place_topic(self, name, replicas, config=None):
        if self.zookeeper is None:
            super().place_topic(name, replicas, config)
            return
        # Kafka 0.9 has no CreateTopics request.
        client = KazooClient(self.zookeeper)
        client.start()
        try:
            client.create(f"/config/topics/{name}", json.dumps({"version": 1, "config": config or {}}).encode())
            assignment = {"version": 1, "partitions": dict(enumerate(replicas))}
            client.create(f"/brokers/topics/{name}", json.dumps(assignment).encode())
        finally:
            client.stop()
            client.close()
        for port in map(self.port, self._ports):
            block_until(lambda port=port: len(admin.topics_of(port).get(name, ())) == len(replicas))

    def _call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _start_relay(self):
        target = self._listener_port if self.zookeeper is None else int(self.zookeeper.rpartition(":")[2])
        return Relay(target, self._relay_port)

    async def _close_relay(self):
        await self._relay.close()

    def _settings(self, broker_id):
        settings = super()._settings(broker_id)
        relay = f"127.0.0.1:{self._relay_port}"
        if self.zookeeper is not None:
            if broker_id == ISOLATED:
                settings["zookeeper.connect"] = relay
            return settings
        # A broker uses the address that the controller advertises, so the relay needs a listener of its own.
        direct = f"127.0.0.1:{self._ports[CONTROLLER][1]}"
        settings["controller.quorum.voters"] = f"{CONTROLLER}@{relay if broker_id == ISOLATED else direct}"
        if broker_id == CONTROLLER:
            settings["controller.listener.names"] = "CONTROLLER,RELAYED"
            settings["listeners"] += f",RELAYED://127.0.0.1:{self._listener_port}"
            settings["advertised.listeners"] += f",CONTROLLER://{direct},RELAYED://{relay}"
        else:
            settings["process.roles"] = "broker"
            settings["controller.listener.names"] = "RELAYED" if broker_id == ISOLATED else "CONTROLLER"
            settings["listeners"] = settings["advertised.listeners"]
        return settings
