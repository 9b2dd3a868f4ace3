"""ManagedConsumer on scripted brokers: names that users of kiel know from before there were groups in Kafka."""
import pytest

from kiel import ManagedConsumer
from kiel.exc import AuthorizationError, ClosedError, ConfigurationError, DeadlineError, NoOffsetsError, UsageError
from tests.support.clients import member_of
from tests.support.group_scripts import code, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error, Never
from tests.support.waiting import failure, until


def test_check_topic():
    consumer = ManagedConsumer("localhost", "g", ["t"])
    assert consumer.check_topic("t") is None
    with pytest.raises(UsageError, match="not subscribed to topic u"):
        consumer.check_topic("u")
    with pytest.raises(ConfigurationError):
        consumer.check_topic(5)


@on_loop()
def test_determine_coordinator():
    with scripted_group() as cluster:
        cluster.coordinator = 2
        consumer = yield member_of(cluster)
        assert (yield consumer.determine_coordinator()) == 2 == consumer.coordinator_id
        yield consumer.close()
        assert isinstance((yield failure(consumer.determine_coordinator())), ClosedError)


@on_loop()
def test_a_coordinator_that_can_not_be_found():
    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("group_coordinator", Error(code("COORDINATOR_NOT_AVAILABLE")))
        consumer = yield member_of(cluster, api_timeout_ms=300)
        error = yield failure(consumer.determine_coordinator())
        assert isinstance(error, DeadlineError) and "coordinator of group g" in str(error)
        yield consumer.close()
    assert isinstance((yield failure(ManagedConsumer("localhost", "g", ["t"]).determine_coordinator())), UsageError)


@on_loop()
def test_determine_offsets():
    with scripted_group(brokers=1) as cluster:
        cluster.group("g").offsets["t", 0] = (2, u"")
        consumer = yield member_of(cluster)
        yield consumer.determine_offsets("t")
        assert consumer.offsets == {"t": {0: 2, 1: 0}} and consumer.synced_offsets == {"t"}
        consumer.seek("t", 0, 1)
        values = []
        while len(values) < 4:
            values += yield consumer.consume("t")
        assert sorted(values) == [2, 3, 4, 5]
        yield consumer.close()


@on_loop()
def test_offsets_that_can_not_be_determined():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, auto_offset_reset="none")
        assert isinstance((yield failure(consumer.determine_offsets("t"))), NoOffsetsError)
        yield consumer.close()
        cluster.brokers[0].on("join_group", [Error(code("GROUP_AUTHORIZATION_FAILED"))])
        consumer = yield member_of(cluster)
        assert isinstance((yield failure(consumer.determine_offsets("t"))), AuthorizationError)
        yield consumer.close()
        cluster.brokers[0].on("join_group", Never())
        consumer = yield member_of(cluster, api_timeout_ms=300)
        assert isinstance((yield failure(consumer.determine_offsets("t"))), DeadlineError)
        waiting = consumer.determine_offsets("t")
        yield until(lambda: cluster.seen("join_group"))
        closing = consumer.close()
        assert isinstance((yield failure(waiting)), ClosedError)
        yield closing
