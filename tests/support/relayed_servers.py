"""Brokers that are also reachable through relays, so that a test can isolate one client from one broker."""

from tests.support.kafka import KafkaServers, free_ports
from tests.support.relay import DelayedRelay, Relay


class RelayedServers(KafkaServers):
    """KafkaServers with an extra listener that advertises a relay's address.

    A client that uses ``relayed_bootstrap`` reaches each broker through that broker's relay.
    A client that uses ``bootstrap`` connects directly, and so do the brokers to each other.
    """

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        taken = {port for ports in self._ports.values() for port in ports}
        free = [port for port in free_ports(4 * len(self._ports)) if port not in taken]
        self._relay_ports = dict(zip(sorted(self._ports), zip(*[iter(free)] * 2)))

    @property
    def relayed_bootstrap(self):
        return ["127.0.0.1:%d" % port for _, port in self._relay_ports.values()]

    def relays(self, one_way_seconds=0):
        """Start the relays on the current event loop, and return {broker id: Relay}. The caller must close them."""
        if one_way_seconds:
            return {node: DelayedRelay(*ports, seconds=one_way_seconds) for node, ports in self._relay_ports.items()}
        return {broker_id: Relay(port, advertised) for broker_id, (port, advertised) in self._relay_ports.items()}

    def _settings(self, broker_id):
        settings = super()._settings(broker_id)
        port, advertised = self._relay_ports[broker_id]
        settings["listeners"] += ",RELAYED://127.0.0.1:%d" % port
        settings["advertised.listeners"] += ",RELAYED://127.0.0.1:%d" % advertised
        settings["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RELAYED:PLAINTEXT"
        return settings


def shared_cluster():
    """Return the three brokers behind the kafka_cluster fixture. Each is in its own rack."""
    config = {
        "min.insync.replicas": 2,
        "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
        # The periodic election would move leaders in the middle of an unrelated test.
        "auto.leader.rebalance.enable": "false",
        "broker.heartbeat.interval.ms": 500,
        "group.min.session.timeout.ms": 1000,
        "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
    }
    return RelayedServers(brokers=3, config=config, racks={1: "north", 2: "east", 3: "south"})
