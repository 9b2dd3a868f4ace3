"""A local ensemble of three real ZooKeeper servers, each of which can be isolated from the others."""

import itertools
import struct

from tornado import gen

from tests.support.kafka import free_ports
from tests.support.relay import Relay
from tests.support.waiting import until
from tests.support.zookeeper import TICK_MS, ZooKeeperServer

NUMBERS = (1, 2, 3)
# The interval at which the servers are polled for their mode.
POLL_SECONDS = 0.1
# How long a follower keeps following an unresponsive leader (ZooKeeper's syncLimit).
SYNC_LIMIT_SECONDS = 120


class Peer(ZooKeeperServer):
    """One server of an ensemble.

    :param number: the server id (myid)
    :param addresses: {server id: (quorum port, election port)} of all servers, as this server's config lists them
    :param init_limit: the number of ticks that a follower may take to sync with the leader
    :param sync_limit: the number of ticks without a message after which a server considers another one dead
    """

    def __init__(self, number, addresses, tick_ms=TICK_MS, init_limit=10, sync_limit=5):
        super().__init__()
        self.number = number
        self._addresses = addresses
        self._timing = {"tickTime": tick_ms, "initLimit": init_limit, "syncLimit": sync_limit}

    def _is_ready(self):
        # It serves clients only after an election, which needs the other peers.
        return self.ask(b"ruok") == b"imok"

    def _settings(self):
        with open(self._path("myid"), "w") as target:
            target.write("%d" % self.number)
        settings = dict(super()._settings(), dataDir=self._server.directory, **self._timing)
        settings.update(("server.%d" % each, "127.0.0.1:%d:%d" % ports) for each, ports in self._addresses.items())
        return settings

    @property
    def mode(self):
        """The mode that the server reports: "leader", "follower", or None while it is not serving clients."""
        return self.ask(b"srvr", 10).decode("utf-8").partition("Mode: ")[2].partition("\n")[0] or None


class ElectionRelay(Relay):
    """Rewrites the election handshake, so that a server connects back to the address in its own config.

    Of two servers, the one with the higher id keeps the election connection. If the other one connects, the first
    connects back to the address in the handshake, which would bypass the relays. Up to ZooKeeper 3.4, the handshake
    contained only the server id, and servers still accept that format.
    """

    @gen.coroutine
    def _begin(self, stream, upstream):
        _, number, length = struct.unpack(">qqi", (yield stream.read_bytes(20)))
        yield stream.read_bytes(length)
        yield upstream.write(struct.pack(">q", number))


class ZooKeeperEnsemble:
    """Three Peers that reach each other only through relays. `timing` is passed to each Peer.

        with ZooKeeperEnsemble(tick_ms=800) as ensemble:  # needs no event loop, so tests can share it
            yield ensemble.connect()  # on the test's event loop
            number = ensemble.leader
            ensemble.isolate(number)  # its clients still reach it
            ensemble.rejoin()
            ensemble.kill(number)
            ensemble.start(number)
            yield ensemble.wait_for_all_peers(10)
            yield ensemble.disconnect()

    The network partition is silent: traffic stops, but no connection is closed.
    """

    def __init__(self, **timing):
        server_ports = dict(zip(NUMBERS, zip(*[iter(free_ports(2 * len(NUMBERS)))] * 2)))
        pairs = list(itertools.permutations(NUMBERS, 2))
        taken = {port for ports in server_ports.values() for port in ports}
        free = [port for port in free_ports(2 * len(pairs) + len(taken)) if port not in taken]
        # {(source id, destination id): (the relay's quorum port, the relay's election port)}
        self._relay_ports = dict(zip(pairs, zip(*[iter(free)] * 2)))
        self._server_ports = server_ports
        self._relays = {}
        self.peers = {number: Peer(number, self._addresses_seen_by(number), **timing) for number in NUMBERS}

    def _addresses_seen_by(self, number):
        return {
            each: self._server_ports[each] if each == number else self._relay_ports[number, each] for each in NUMBERS
        }

    def __enter__(self):
        try:
            for peer in self.peers.values():
                peer.lay_out()
                peer.launch()
            for peer in self.peers.values():
                peer.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exc_info):
        for peer in self.peers.values():
            peer.__exit__()

    @gen.coroutine
    def connect(self, seconds=30):
        """Make sure that all servers run, connect them through relays on the current event loop, and await a leader."""
        for peer in self.peers.values():
            peer.heal()
        for (source, destination), ports in self._relay_ports.items():
            specs = zip((Relay, ElectionRelay), self._server_ports[destination], ports)
            self._relays[source, destination] = [relay_class(target, port) for relay_class, target, port in specs]
        yield self.wait_for_all_peers(seconds)

    @gen.coroutine
    def disconnect(self):
        """Close all relays, which isolates every server and leaves nothing running on the event loop."""
        relays = self._relays
        self._relays = {}
        yield [relay.close() for pair in relays.values() for relay in pair]

    def addresses_except(self, number):
        """Return the "host:port" addresses of the other two servers."""
        return [peer.address for each, peer in sorted(self.peers.items()) if each != number]

    @property
    def modes(self):
        """{server id: the Peer's mode}"""
        return {number: peer.mode for number, peer in self.peers.items()}

    @property
    def leader(self):
        """The leader's id, or None unless exactly one server leads. Two may briefly lead after a network partition."""
        leaders = [number for number, mode in self.modes.items() if mode == "leader"]
        return leaders[0] if len(leaders) == 1 else None

    @gen.coroutine
    def wait_for_all_peers(self, seconds):
        """Wait until one server is the leader and the other two are followers."""
        expected = ["follower", "follower", "leader"]
        yield until(
            lambda: self.modes,
            seconds,
            accept=lambda modes: sorted(map(str, modes.values())) == expected,
            interval=POLL_SECONDS,
        )

    def isolate(self, number):
        """Block all traffic between this server and the others."""
        for pair, relays in self._relays.items():
            for relay in relays if number in pair else ():
                relay.cut()

    def rejoin(self):
        """End the network partition."""
        for relays in self._relays.values():
            for relay in relays:
                relay.mend()

    def kill(self, number):
        """Kill the server with SIGKILL."""
        self.peers[number].kill()

    def start(self, number):
        """Restart the server with its existing data. This does not wait until it is ready."""
        self.peers[number].launch()


def ensemble():
    addresses = dict(zip(NUMBERS, zip(*[iter(free_ports(2 * len(NUMBERS)))] * 2)))
    ticks = int(SYNC_LIMIT_SECONDS * 1000 / TICK_MS)
    return [Peer(number, addresses, init_limit=100, sync_limit=ticks) for number in NUMBERS]
