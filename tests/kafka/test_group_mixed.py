"""A member of kiel's, one of Java's and one of librdkafka's in one group: each partition has one owner at a time."""
import collections

import pytest
from tornado import gen

import kiel
from tests.support import foreign, maven, needs
from tests.support import kafka as kafka_servers
from tests.support.clients import member_of
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.waiting import until

pytest.importorskip("confluent_kafka")
pytestmark = pytest.mark.release

PROTOCOLS = {
    "range": kiel.RangeProtocol,
    "roundrobin": kiel.RoundRobinProtocol,
    "cooperative-sticky": kiel.CooperativeStickyProtocol,
}
KINDS = ("kiel", "java", "librdkafka")
TOPICS = {"left": 6, "right": 3}


@pytest.fixture(scope="module", params=[maven.KAFKA, pytest.param("3.9.2", marks=pytest.mark.soak)])
def servers(request):
    """A broker of each Kafka, for clients of the same one."""
    if request.param == maven.KAFKA:
        yield request.getfixturevalue("kafka")
    else:
        needs.kafka(request.param)
        with kafka_servers.KafkaServers(version=request.param) as started:
            yield started


@pytest.fixture(scope="module")
def java_member(servers):
    member = foreign.JavaMember(servers.version)
    yield member
    member.close()


@pytest.fixture
def foreigners(java_member):
    """{kind: a member that isn't kiel's}."""
    members = {"java": java_member, "librdkafka": foreign.LibrdkafkaMember()}
    yield members
    for member in members.values():
        member.stop()


class Group(object):
    """One group, its members as they come and go, and a producer that writes to all partitions all the time."""

    def __init__(self, servers, foreigners, protocol, name):
        self._servers, self._foreigners, self._protocol, self._name = servers, foreigners, protocol, name
        self.topics = {"%s-%s" % (name, topic): count for topic, count in TOPICS.items()}
        self.places = {(topic, number) for topic, count in self.topics.items() for number in range(count)}
        for topic, count in self.topics.items():
            servers.create_topic(topic, partitions=count)
        self.app = None
        self.members = {}
        self.produced = []
        self._producing = True
        self.ended = self._produce()

    @gen.coroutine
    def _produce(self):
        producer = kiel.Producer(self._servers.bootstrap)
        yield producer.connect()
        while self._producing:
            placed = yield [producer.produce(topic, "x", partition=number) for topic, number in sorted(self.places)]
            self.produced += [(each.topic, each.partition, each.offset) for each in placed]
            yield gen.sleep(0.02)
        yield producer.close()

    @gen.coroutine
    def join(self, kind):
        """Have one more member, and wait until each has an even share."""
        if kind == "kiel":
            consumer = yield member_of(
                self._servers, self._name, list(self.topics), membership_protocol=PROTOCOLS[self._protocol],
                # The first group of a new cluster has to wait until there is a coordinator.
                rebalance_max_retries=50,
            )  # fmt: skip
            self.app = self.members[kind] = App(consumer, None)
        else:
            self.members[kind] = self._foreigners[kind]
            self.members[kind].join(self._servers.bootstrap, self._name, self._protocol, list(self.topics))
        yield self.settle()

    @gen.coroutine
    def leave(self, kind):
        """Have one less, in order, and wait until the others share evenly what it had."""
        member = self.members.pop(kind)
        if kind == "kiel":
            yield member.stop()
        else:
            member.leave()
            yield until(lambda: not member.is_member)
        if self.members:
            yield self.settle()

    @gen.coroutine
    def settle(self):
        """Wait until each partition has one owner, and no member has two partitions more than another; then see that
        they handle what comes after, each the records of its partitions."""
        yield until(lambda: self._is_even([member.share for member in self.members.values()]))
        shares = {kind: member.share for kind, member in self.members.items()}
        # What is on its way by now may have been handled before.
        begin = len(self.produced) + len(self.places)
        yield until(lambda: len(self.produced) >= begin + 3 * len(self.places))
        later = set(self.produced[begin:])
        yield until(lambda: later <= set(self.handled))
        for kind in KINDS:
            own = {place for place in later if place[:2] in shares.get(kind, ())}
            assert later & set(self.handled_by(kind)) == own

    def _is_even(self, shares):
        sizes = [len(share) for share in shares]
        return frozenset().union(*shares) == self.places and sum(sizes) == len(self.places) and (
            max(sizes) - min(sizes) <= 1
        )

    def handled_by(self, kind):
        """[(topic, partition, offset)] that the member of this kind has handled, also if it has left since."""
        if kind == "kiel":
            return [(each.topic, each.partition, each.offset) for each in self.app.handled] if self.app else []
        return list(self._foreigners[kind].handled)

    @property
    def handled(self):
        return [place for kind in KINDS for place in self.handled_by(kind)]

    @property
    def repeated(self):
        """{the kinds that have handled a record, if it was more than one or twice: how many such records}."""
        handlers = collections.defaultdict(list)
        for kind in KINDS:
            for place in self.handled_by(kind):
                handlers[place].append(kind)
        return collections.Counter(tuple(kinds) for kinds in handlers.values() if len(kinds) > 1)

    @gen.coroutine
    def stop(self):
        self._producing = False
        yield self.ended


@pytest.mark.parametrize("first", KINDS)
@pytest.mark.parametrize("protocol", sorted(PROTOCOLS))
@on_loop(timeout=240)
def test_each_partition_has_one_owner_and_each_record_one_handler(servers, foreigners, protocol, first, logbook):
    order = KINDS[KINDS.index(first):] + KINDS[:KINDS.index(first)]
    group = Group(servers, foreigners, protocol, "mixed-%s-%s" % (protocol, first))
    for kind in order:
        yield group.join(kind)
    # Who came first leads, until it leaves.
    assert group.app.consumer._group.member.machine.is_leader == (first == "kiel")
    for kind in order[:2]:
        yield group.leave(kind)
    yield group.stop()
    yield until(lambda: set(group.produced) <= set(group.handled))
    yield group.leave(order[2])
    logbook.allow("heartbeats of group")
    assert group.repeated == {}
    assert sorted(group.handled) == sorted(group.produced)
