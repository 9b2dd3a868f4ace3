"""Offset requests while the coordinator loads the group, or after the group has moved."""

import pytest
from tornado import gen

import kiel
from kiel.testing.state.errors import codes
from tests.support.clients import member_of
from tests.support.group_scripts import committed
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedCluster
from tests.support.waiting import failure, until

CALLS = {
    "offset_commit": lambda consumer: consumer.commit_offsets({"t": {0: 0}}),
    "offset_fetch": lambda consumer: consumer.committed("t"),
}


@gen.coroutine
def ready_member(cluster, **options):
    cluster.topics = {"t": {0: 1}}
    consumer = yield member_of(cluster, autocommit=False, retry_backoff_ms=100, retry_backoff_max_ms=1000, **options)
    yield consumer.wait_until_ready()
    raise gen.Return(consumer)


@pytest.mark.parametrize("callers", [20, 100])
@pytest.mark.parametrize("api", sorted(CALLS))
@on_loop()
def test_callers_share_the_backoff_while_the_coordinator_loads(api, callers):
    with ScriptedCluster() as cluster:
        consumer = yield ready_member(cluster, api_timeout_ms=60000)
        before = len(cluster.seen(api))
        cluster.brokers[0].on(api, Error(codes.COORDINATOR_LOAD_IN_PROGRESS))
        calls = [CALLS[api](consumer) for _ in range(callers)]
        yield gen.sleep(2)
        assert 0 < len(cluster.seen(api)) - before - callers <= 40
        cluster.brokers[0].on(api, None)
        # The first retry that succeeds wakes all callers.
        yield until(lambda: all(call.done() for call in calls), 1)
        yield calls
        yield consumer.close()


@pytest.mark.parametrize("api", sorted(CALLS))
@on_loop()
def test_each_caller_keeps_its_deadline(api):
    with ScriptedCluster() as cluster:
        consumer = yield ready_member(cluster, api_timeout_ms=60000)
        cluster.brokers[0].on(api, Error(codes.COORDINATOR_LOAD_IN_PROGRESS))
        patient = [CALLS[api](consumer) for _ in range(100)]
        yield gen.sleep(1)
        consumer.api_timeout_ms = 1000
        hurried = failure(CALLS[api](consumer))
        yield until(hurried.done, 1.5)
        assert isinstance(hurried.result(), kiel.DeadlineError)
        assert "COORDINATOR_LOAD_IN_PROGRESS" in str(hurried.result())
        cluster.brokers[0].on(api, None)
        yield patient
        yield consumer.close()


@pytest.mark.parametrize("options", [{}, {"topics": None, "partitions": {"t": [0]}}], ids=["member", "unfenced"])
@on_loop()
def test_unknown_server_error_causes_a_coordinator_lookup(options):
    with ScriptedCluster(2) as cluster:
        consumer = yield ready_member(cluster, **options)
        lookups = len(cluster.seen("group_coordinator"))
        cluster.brokers[0].on("offset_commit", [Error(codes.UNKNOWN_SERVER_ERROR)])
        error = yield failure(consumer.commit_offsets({"t": {0: 0}}))
        assert error.name == "UNKNOWN_SERVER_ERROR"
        yield consumer.commit_offsets({"t": {0: 0}})
        assert len(cluster.seen("group_coordinator")) == lookups + 1
        assert committed(cluster) == {0: 0}
        yield consumer.close()
