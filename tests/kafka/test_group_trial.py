"""Consumer group members join, leave and are killed while records flow.

benchmarks/suites/rebalance.py measures how long the same changes stall partitions.
"""
from contextlib import closing

import pytest
from tornado import gen

from tests.support import group_log, maven, needs
from tests.support.group_trial import FULL, SESSION_MS, SHORT, Trial
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

SEED = 40404
COOPERATIVE = "CooperativeStickyProtocol"


@pytest.fixture(params=["RangeProtocol", COOPERATIVE, "ZooKeeper"])
def options(request):
    if request.param == "ZooKeeper":
        return {"zk_hosts": request.getfixturevalue("zookeeper").address, "zk_session_timeout_ms": SESSION_MS}
    return {"protocol": request.param, "session_timeout_ms": SESSION_MS}


@pytest.fixture(scope="module", params=[maven.KAFKA, "3.9.2"])
def cluster(request):
    needs.kafka(request.param)
    with KafkaServers(request.param, brokers=3) as started:
        yield started


@gen.coroutine
def check(servers, options, rounds, directory, record_property):
    """Every record is handled in order, by one owner at a time. Only a kill causes redelivery."""
    with closing(Trial.on_new_topic(servers, directory, SEED, **options)) as trial:
        yield trial.run(**rounds)
    events, kind = trial.events, options.get("protocol", "ZooKeeper")
    record_property("figures", "Membership changes, Kafka %s, %s: %s" % (servers.version, kind, trial.summary()))
    assert group_log.losses(events, trial.flow.appended) == []
    assert group_log.disorders(events) == []
    assert group_log.expulsions(events) == []
    assert group_log.double_owners(events) == []
    assert group_log.trespasses(events) == []
    assert group_log.undue_repeats(events) == []
    assert trial.committed() == {partition: last + 1 for partition, last in trial.flow.ends.items()}
    if kind == COOPERATIVE:
        assert group_log.needless_moves(events) == []


@on_loop(timeout=380)
def test_join_leave_and_kill_lose_nothing(kafka, options, tmpdir, record_property):
    yield check(kafka, options, SHORT, tmpdir, record_property)


@pytest.mark.soak
@on_loop(timeout=380)
def test_many_membership_changes_lose_nothing(cluster, options, tmpdir, record_property):
    yield check(cluster, options, FULL, tmpdir, record_property)
