"""Finding a group's coordinator: one broker's word isn't final."""

from tornado import gen

from kiel import clock
from kiel.clients.client import Client
from kiel.cluster import coordinator
from kiel.exc import BrokerError, NoBrokersError
from kiel.protocol.coordinator import GROUP, TRANSACTION
from tests.support.loop import on_loop
from tests.support.scripted import Body, Error, Late, Never, ScriptedCluster
from tests.support.waiting import failure

COORDINATOR_NOT_AVAILABLE = 15
TIMEOUT_MS = 5000


class Member(Client):
    def handle_group_coordinator_response(self, response):
        return coordinator.read(response)

    def find(self, kind=GROUP):
        return coordinator.find(self, kind, "g", "group", TIMEOUT_MS)


@gen.coroutine
def member(cluster, **options):
    client = Member(cluster.addresses[0], **options)
    yield client.connect()
    raise gen.Return(client)


@gen.coroutine
def found_within(client, tries):
    """What so many calls give, one after the other."""
    found = []
    for _ in range(tries):
        found.append((yield client.find()))
    raise gen.Return(found)


@on_loop()
def test_a_broker_that_knows_no_coordinator_is_followed_by_another():
    with ScriptedCluster(brokers=3) as cluster:
        cluster.coordinator = 3
        cluster.brokers[0].on("group_coordinator", Error(COORDINATOR_NOT_AVAILABLE))
        client = yield member(cluster)
        first, second, third = yield found_within(client, 3)
        assert isinstance(first, BrokerError) and first.code == COORDINATOR_NOT_AVAILABLE
        assert (second, third) == (3, 3)
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [1, 1, 1]
        yield client.close()


@on_loop()
def test_what_is_looked_for_is_told_to_the_broker_and_in_the_error():
    with ScriptedCluster(brokers=1) as cluster:
        cluster.brokers[0].on("group_coordinator", [Error(COORDINATOR_NOT_AVAILABLE), Error(COORDINATOR_NOT_AVAILABLE)])
        client = yield member(cluster)
        of_group = yield client.find()
        of_transaction = yield client.find(TRANSACTION)
        assert "group g:" in str(of_group) and "transactional id g:" in str(of_transaction)
        assert [call.body.key_type for call in cluster.seen("group_coordinator")] == [GROUP, TRANSACTION]
        yield client.close()


@on_loop()
def test_a_broker_that_names_the_coordinator_of_before_is_followed_by_another():
    with ScriptedCluster(brokers=3) as cluster:
        lagging = cluster.brokers[0]

        def answer_of_before(call):
            now = cluster.coordinator
            cluster.coordinator = 2
            try:
                return lagging.usual(call)
            finally:
                cluster.coordinator = now

        lagging.on("group_coordinator", answer_of_before)
        cluster.coordinator = 3
        client = yield member(cluster)
        assert (yield found_within(client, 3)) == [2, 3, 3]
        yield client.close()


@on_loop()
def test_a_broker_that_takes_long_to_connect_gets_company(monkeypatch):
    monkeypatch.setattr(coordinator, "PATIENCE", 0.2)
    with ScriptedCluster(brokers=2) as cluster:
        client = yield member(cluster)
        cluster.brokers[0].on("connect", Late(1))
        assert (yield client.find()) == 1
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [0, 1]
        cluster.brokers[1].down()
        assert (yield client.find()) == 1
        yield client.close()


@on_loop()
def test_a_broker_that_is_silent_gets_company(monkeypatch):
    monkeypatch.setattr(coordinator, "PATIENCE", 0.2)
    with ScriptedCluster(brokers=2) as cluster:
        client = yield member(cluster)
        cluster.brokers[0].on("group_coordinator", Never())
        began = clock.now()
        assert (yield client.find()) == 1
        assert clock.now() - began < TIMEOUT_MS / 2000.0
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [1, 1]
        yield client.close()


@on_loop()
def test_a_broker_that_makes_no_sense_is_passed_over(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        client = yield member(cluster)
        cluster.brokers[0].on("api_versions", Body(b"\0" * 400))
        assert (yield client.find()) == 1
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [0, 1]
        yield client.close()


@on_loop()
def test_a_coordinator_that_metadata_doesnt_know_yet_is_found_by_its_address():
    with ScriptedCluster(brokers=2) as cluster:
        first, second = cluster.brokers
        cluster.coordinator = 2

        def without_the_second(call):
            response = first.usual(call)
            response.brokers = response.brokers[:1]
            return response

        first.on("metadata", without_the_second)
        client = yield member(cluster)
        assert set(client.cluster.brokers) == {1}
        assert (yield client.find()) == 2
        assert (yield client.cluster.connection(2, "group")).port == second.port
        yield client.close()


@on_loop()
def test_no_broker_answers(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        client = yield member(cluster)
        for broker in cluster.brokers:
            broker.down()
        assert isinstance((yield client.find()), NoBrokersError)
        logbook.allow("no broker could be reached")
        cluster.brokers[1].up()
        for _ in range(20):
            if (yield client.find()) == 1:
                break
        else:
            raise AssertionError((yield failure(client.cluster.refresh())))
        yield client.close()
