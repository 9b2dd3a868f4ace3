"""Three real ZooKeepers on this machine, any of which can be cut off from the others."""

import itertools
import struct

from tornado import gen

from kiel import clock
from tests.support.kafka import free_ports
from tests.support.relay import Relay
from tests.support.zookeeper import TICK_MS, ZooKeeperServer

NUMBERS = (1, 2, 3)
# How often they are asked who leads.
LOOK_SECONDS = 0.1


class Peer(ZooKeeperServer):
    """One of an ensemble.

    :param number: its own, which is its place in the ensemble
    :param addresses: {number: (port for the leader's followers, port for elections)} of all of them, as it is to know
        them
    :param init_limit: so many ticks a follower may take to get what the leader has
    :param sync_limit: so many ticks one of them believes in another that it hears nothing of
    """

    def __init__(self, number, addresses, tick_ms=TICK_MS, init_limit=10, sync_limit=5):
        super(Peer, self).__init__()
        self.number = number
        self._addresses = addresses
        self._times = {"tickTime": tick_ms, "initLimit": init_limit, "syncLimit": sync_limit}

    def _is_ready(self):
        # It serves clients only after an election, which needs the other peers.
        return self.ask(b"ruok") == b"imok"

    def _settings(self):
        with open(self._path("myid"), "w") as target:
            target.write("%d" % self.number)
        settings = dict(super(Peer, self)._settings(), dataDir=self._server.directory, **self._times)
        settings.update(("server.%d" % each, "127.0.0.1:%d:%d" % ports) for each, ports in self._addresses.items())
        return settings

    @property
    def mode(self):
        """What it takes itself for: "leader", "follower", or None while it serves nobody."""
        return self.ask(b"srvr", 10).decode("utf-8").partition("Mode: ")[2].partition("\n")[0] or None


class ElectionRelay(Relay):
    """Has the others call a server back where their own configuration says.

    Of two servers the one with the higher number keeps up the connection for elections. If the other one calls, it is
    called back at the address that it gives as its own, where no relay stands. Up to ZooKeeper 3.4 servers gave their
    number alone, which is understood still.
    """

    @gen.coroutine
    def _begin(self, stream, onward):
        _, number, length = struct.unpack(">qqi", (yield stream.read_bytes(20)))
        yield stream.read_bytes(length)
        yield onward.write(struct.pack(">q", number))


class Ensemble(object):
    """Three Peers, each of which reaches the two others by way of relays alone. `times` are those of a Peer.

        with Ensemble(tick_ms=800) as ensemble:  # on no loop, for as many tests as you like
            yield ensemble.connect()  # on a test's loop
            number = ensemble.leader
            ensemble.cut(number)  # its clients still reach it
            ensemble.mend()
            ensemble.kill(number)
            ensemble.start(number)
            yield ensemble.until_whole(10)
            yield ensemble.disconnect()

    Cut is as with a cable: nobody is told.
    """

    def __init__(self, **times):
        true = dict(zip(NUMBERS, zip(*[iter(free_ports(2 * len(NUMBERS)))] * 2)))
        pairs = list(itertools.permutations(NUMBERS, 2))
        taken = {port for ports in true.values() for port in ports}
        free = [port for port in free_ports(2 * len(pairs) + len(taken)) if port not in taken]
        # {(who calls, whom): (the relay's port for followers, the relay's port for elections)}
        self._lines = dict(zip(pairs, zip(*[iter(free)] * 2)))
        self._true = true
        self._relays = {}
        self.peers = {number: Peer(number, self._known_to(number), **times) for number in NUMBERS}

    def _known_to(self, number):
        return {each: self._true[each] if each == number else self._lines[number, each] for each in NUMBERS}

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
        """Have them find each other, by relays on the current loop; all of them run then."""
        for peer in self.peers.values():
            peer.heal()
        for (caller, called), ports in self._lines.items():
            kinds = zip((Relay, ElectionRelay), self._true[called], ports)
            self._relays[caller, called] = [kind(target, port) for kind, target, port in kinds]
        yield self.until_whole(seconds)

    @gen.coroutine
    def disconnect(self):
        """Leave each alone, and nothing on the loop."""
        relays = self._relays
        self._relays = {}
        yield [relay.close() for pair in relays.values() for relay in pair]

    def addresses_but(self, number):
        """["host:port"] of the two others."""
        return [peer.address for each, peer in sorted(self.peers.items()) if each != number]

    @property
    def modes(self):
        """{number: the Peer's mode}"""
        return {number: peer.mode for number, peer in self.peers.items()}

    @property
    def leader(self):
        """The number of who leads; after a cut two may say so for a while, and it is None."""
        leaders = [number for number, mode in self.modes.items() if mode == "leader"]
        return leaders[0] if len(leaders) == 1 else None

    @gen.coroutine
    def until_whole(self, seconds):
        """Wait until one leads, and the others follow."""
        end = clock.now() + seconds
        while sorted(map(str, self.modes.values())) != ["follower", "follower", "leader"]:
            assert clock.now() < end, "after %g s they are %r" % (seconds, self.modes)
            yield gen.sleep(LOOK_SECONDS)

    def cut(self, number):
        """Let nothing through between this one and the others."""
        for pair, relays in self._relays.items():
            for relay in relays if number in pair else ():
                relay.cut()

    def mend(self):
        """Let all through again."""
        for relays in self._relays.values():
            for relay in relays:
                relay.mend()

    def kill(self, number):
        """kill -9"""
        self.peers[number].kill()

    def start(self, number):
        """Start it again with what it had; it takes a while to be there."""
        self.peers[number].launch()
