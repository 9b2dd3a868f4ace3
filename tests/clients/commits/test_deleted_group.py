"""From OffsetCommit 9, the coordinator answers the commit of a deleted group's member with GROUP_ID_NOT_FOUND."""

import pytest

import kiel
from tests.support.clients import GROUP, SCRIPTED, connected, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing, code, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import until


def delete_group_at_next_commit(cluster):
    def answer(call):
        cluster.group(GROUP).remove(call.body.member_id)
        return Error(code("GROUP_ID_NOT_FOUND"))

    cluster.brokers[0].on("offset_commit", [answer])


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_explicit_commit_raises_commit_failed_and_the_member_rejoins(logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False)
        yield gathered(consumer, "t", 5, start=None)
        consumer.acknowledge("t")
        delete_group_at_next_commit(cluster)
        with pytest.raises(kiel.CommitFailedError):
            yield consumer.commit_offsets()
        assert sorted((yield gathered(consumer, "t", 5, start=None))) == [1, 2, 3, 4, 5]
        consumer.acknowledge("t")
        yield consumer.commit_offsets()
        assert committed(cluster) == {0: 3, 1: 2}
        yield consumer.close()
    logbook.expect("GROUP_ID_NOT_FOUND")


@pytest.mark.usefixtures("both_group_protocols")
@on_loop()
def test_automatic_commit_makes_the_member_rejoin(logbook):
    with scripted_group(brokers=1) as cluster:
        delete_group_at_next_commit(cluster)
        app = Bearing((yield member_of(cluster)))
        yield until(lambda: committed(cluster) == {0: 3, 1: 2})
        assert app.told == []
        yield app.stop()
    (warning,) = logbook.expect("GROUP_ID_NOT_FOUND")
    assert "was not committed" not in warning


@on_loop()
def test_final_commit_ends_without_an_error(logbook):
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster)
        yield gathered(consumer, "t", 5, start=None)
        delete_group_at_next_commit(cluster)
        yield consumer.close(acknowledge=True)
        assert cluster.brokers[0].scripted_left("offset_commit") == 0
    assert [each for each in logbook.records if each.levelname == "ERROR"] == []
    logbook.allow("group g")


@on_loop()
def test_manual_assignment_has_no_group_to_rejoin():
    with scripted_group(brokers=1) as cluster:
        options = dict(SCRIPTED, partitions={"t": [0]}, autocommit=False)
        consumer = yield connected(kiel.ManagedConsumer(cluster.addresses, GROUP, **options))
        yield gathered(consumer, "t", 3, start=None)
        consumer.acknowledge("t")
        cluster.brokers[0].on("offset_commit", Error(code("GROUP_ID_NOT_FOUND")))
        with pytest.raises(kiel.BrokerError) as raised:
            yield consumer.commit_offsets()
        assert raised.value.name == "GROUP_ID_NOT_FOUND"
        yield consumer.close()
