"""Coordinator lookup does not rely on a single broker's response."""

from tornado import gen

from kiel.clients.client import Client
from kiel.cluster import coordinator
from kiel.exc import BrokerError, NoBrokersError
from kiel.protocol.coordinator import GROUP, TRANSACTION
from kiel.runtime import clock
from tests.support.loop import on_loop
from tests.support.scripted import Body, Error, Late, Never, ScriptedCluster
from tests.support.waiting import failure

COORDINATOR_NOT_AVAILABLE = 15
TIMEOUT_MS = 5000


class LookupClient(Client):
    def handle_group_coordinator_response(self, response):
        return coordinator.read(response)

    def find(self, kind=GROUP):
        return coordinator.find(self, kind, "g", "group", TIMEOUT_MS)


@gen.coroutine
def connected_client(cluster, **options):
    client = LookupClient(cluster.addresses[0], **options)
    yield client.connect()
    raise gen.Return(client)


@gen.coroutine
def find_repeatedly(client, attempts):
    """Look up the coordinator `attempts` times in sequence, and return the results."""
    found = []
    for _ in range(attempts):
        found.append((yield client.find()))
    raise gen.Return(found)


@on_loop()
def test_next_lookup_uses_another_broker_after_coordinator_not_available():
    with ScriptedCluster(brokers=3) as cluster:
        cluster.coordinator = 3
        cluster.brokers[0].on("group_coordinator", Error(COORDINATOR_NOT_AVAILABLE))
        client = yield connected_client(cluster)
        first, second, third = yield find_repeatedly(client, 3)
        assert isinstance(first, BrokerError) and first.code == COORDINATOR_NOT_AVAILABLE
        assert (second, third) == (3, 3)
        # Broker 3 has named itself, so the others were also its witnesses.
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [2, 2, 1]
        yield client.close()


@on_loop()
def test_key_type_is_sent_in_request_and_named_in_error():
    with ScriptedCluster(brokers=1) as cluster:
        cluster.brokers[0].on("group_coordinator", [Error(COORDINATOR_NOT_AVAILABLE), Error(COORDINATOR_NOT_AVAILABLE)])
        client = yield connected_client(cluster)
        group_error = yield client.find()
        transaction_error = yield client.find(TRANSACTION)
        assert "group g:" in str(group_error) and "transactional id g:" in str(transaction_error)
        assert [call.body.key_type for call in cluster.seen("group_coordinator")] == [GROUP, TRANSACTION]
        yield client.close()


@on_loop()
def test_next_lookup_uses_another_broker_after_stale_coordinator():
    with ScriptedCluster(brokers=3) as cluster:
        lagging = cluster.brokers[0]

        def stale_response(call):
            current = cluster.coordinator
            cluster.coordinator = 2
            try:
                return lagging.usual(call)
            finally:
                cluster.coordinator = current

        lagging.on("group_coordinator", stale_response)
        cluster.coordinator = 3
        client = yield connected_client(cluster)
        assert (yield find_repeatedly(client, 3)) == [2, 3, 3]
        yield client.close()


@on_loop()
def test_lookup_also_tries_second_broker_when_first_connects_slowly(monkeypatch):
    monkeypatch.setattr(coordinator, "PATIENCE", 0.2)
    with ScriptedCluster(brokers=2) as cluster:
        client = yield connected_client(cluster)
        cluster.brokers[0].on("connect", Late(1))
        assert (yield client.find()) == 1
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [0, 1]
        cluster.brokers[1].down()
        assert (yield client.find()) == 1
        yield client.close()


@on_loop()
def test_lookup_also_tries_second_broker_when_first_does_not_respond(monkeypatch):
    monkeypatch.setattr(coordinator, "PATIENCE", 0.2)
    with ScriptedCluster(brokers=2) as cluster:
        client = yield connected_client(cluster)
        cluster.brokers[0].on("group_coordinator", Never())
        start = clock.now()
        assert (yield client.find()) == 1
        assert clock.now() - start < TIMEOUT_MS / 2000.0
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [1, 1]
        yield client.close()


@on_loop()
def test_lookup_skips_broker_that_sends_malformed_response(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        client = yield connected_client(cluster)
        cluster.brokers[0].on("api_versions", Body(b"\0" * 400))
        assert (yield client.find()) == 1
        assert [len(broker.seen("group_coordinator")) for broker in cluster.brokers] == [0, 1]
        yield client.close()


@on_loop()
def test_coordinator_missing_from_metadata_is_reached_at_returned_address():
    with ScriptedCluster(brokers=2) as cluster:
        first, second = cluster.brokers
        cluster.coordinator = 2

        def omit_second_broker(call):
            response = first.usual(call)
            response.brokers = response.brokers[:1]
            return response

        first.on("metadata", omit_second_broker)
        client = yield connected_client(cluster)
        assert set(client.cluster.brokers) == {1}
        assert (yield client.find()) == 2
        assert (yield client.cluster.connection(2, "group")).port == second.port
        yield client.close()


@on_loop()
def test_lookup_returns_no_brokers_error_until_a_broker_is_back(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        client = yield connected_client(cluster)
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
