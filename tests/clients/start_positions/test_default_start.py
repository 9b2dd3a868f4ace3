"""Where consumers start without a setting, and with "earliest"."""

import pytest
from tornado import gen

import kiel
from kiel import properties
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import until

END = kiel.SingleConsumer.END


@pytest.fixture
def cluster(kiel_cluster):
    """Partition 0 has the records 0 to 2, and partition 1 is empty."""
    kiel_cluster.create_topic("orders", 2)
    kiel_cluster.produce_many("orders", range(3), partition=0)
    return kiel_cluster


@gen.coroutine
def read_through(consumer, last, topic="orders"):
    values = []
    while last not in values:
        values += yield consumer.consume(topic)
    raise gen.Return(values)


def member(cluster, **options):
    return connected(kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], **options))


@pytest.mark.parametrize("autocommit", [True, False])
@on_loop()
def test_new_group_reads_existing_records(cluster, autocommit):
    consumer = yield member(cluster, autocommit=autocommit)
    assert (yield read_through(consumer, 2)) == [0, 1, 2]
    yield consumer.close()


@pytest.mark.parametrize("autocommit", [True, False])
@on_loop()
def test_start_positions_are_committed(cluster, autocommit):
    consumer = yield member(cluster, autocommit=autocommit)
    yield consumer.wait_until_ready()
    if not autocommit:
        assert (yield consumer.committed("orders")) == {0: None, 1: None}
        yield consumer.commit_offsets()
    assert (yield consumer.committed("orders")) == {0: 0, 1: 0}
    yield consumer.close()


@pytest.mark.parametrize("committed", [1, 100], ids=["expired", "beyond the end"])
@on_loop()
def test_out_of_range_offset_resumes_at_the_oldest_record(cluster, logbook, committed):
    consumer = yield member(cluster)
    yield consumer.wait_until_ready()
    yield consumer.commit_offsets({"orders": {0: committed}})
    yield consumer.close()
    cluster.delete_records("orders", 0, 2)
    consumer = yield member(cluster)
    assert (yield read_through(consumer, 2)) == [2]
    yield consumer.close()
    logbook.expect("out of range")


@gen.coroutine
def begin_under_latest(cluster, logbook):
    """Leave a commit with the group's start in partition 1, and none in partition 0."""
    yield gen.sleep(1)  # The existing records precede the group.
    consumer = yield member(cluster, autocommit=False, auto_offset_reset="latest")
    yield consumer.wait_until_ready()
    yield consumer.commit_offsets({"orders": {1: 0}})
    yield consumer.close()
    logbook.expect("not stored until its first commit")
    yield gen.sleep(1)
    cluster.produce("orders", "new", partition=0)


@on_loop()
def test_manual_commits_keep_the_start_of_a_group_that_began_under_latest(cluster, logbook):
    yield begin_under_latest(cluster, logbook)
    # The first worker passes the group's start on, and the second finds it in a partition that it does not own.
    worker = yield connected(kiel.ManagedConsumer(cluster.brokers, "billing", partitions={"orders": [1]}))
    cluster.produce("orders", "other", partition=1)
    yield read_through(worker, "other")
    yield worker.close(acknowledge=True)
    worker = kiel.ManagedConsumer(cluster.brokers, "billing", partitions={"orders": [0]}, autocommit=False)
    yield worker.connect()
    assert (yield read_through(worker, "new")) == ["new"]
    yield worker.close()


@on_loop()
def test_auto_commit_ignores_the_start_of_a_group_that_began_under_latest(cluster, logbook):
    yield begin_under_latest(cluster, logbook)
    consumer = yield member(cluster)
    assert (yield read_through(consumer, "new")) == [0, 1, 2, "new"]
    yield consumer.close()


@on_loop()
def test_recreated_topic_does_not_inherit_the_groups_start(cluster, logbook):
    yield begin_under_latest(cluster, logbook)
    consumer = yield member(cluster, autocommit=False, metadata_max_age_ms=1000)
    yield read_through(consumer, "new")
    cluster.delete_topic("orders")
    cluster.create_topic("orders", 2)
    cluster.produce("orders", "first", partition=1)
    yield read_through(consumer, "first")
    yield consumer.commit_offsets({"orders": {1: 1}})
    yield consumer.close()
    cluster.produce("orders", "restored", partition=0, timestamp=1500000000000)
    consumer = yield member(cluster, autocommit=False)
    assert (yield read_through(consumer, "restored")) == ["restored"]
    yield consumer.close()
    logbook.allow("recreated")


@pytest.mark.real_time
@on_loop(60)
def test_unused_topic_gets_no_offsets_and_starts_at_its_oldest_record_when_it_is_used(cluster, kiel_zookeeper):
    consumer = yield connected(kiel.GroupedConsumer(cluster.brokers, "billing", kiel_zookeeper.hosts))
    yield consumer.wait_until_ready()
    assert (yield consumer.committed("orders")) == {0: None, 1: None}
    # This is no reason for an out-of-range warning.
    cluster.delete_records("orders", 0, 1)
    assert (yield read_through(consumer, 2)) == [1, 2]
    yield until(lambda: consumer.committed("orders"), accept=lambda offsets: offsets == {0: 1, 1: 0})
    yield consumer.close()


@pytest.mark.parametrize("way", ["call", "wait first", "subscribe", "partitions"])
@pytest.mark.parametrize(
    "policy, start, expected",
    [(None, None, [3]), ("latest", None, [3]), ("earliest", None, [0, 1, 2, 3]), ("earliest", END, [3])],
)
@on_loop()
def test_single_consumer_starts_at_the_end_unless_it_is_told_earliest(cluster, way, policy, start, expected):
    options = {} if policy is None else {"auto_offset_reset": policy}
    if way in ("wait first", "partitions"):
        options["partitions"] = {"orders": [0]}
    consumer = yield connected(kiel.SingleConsumer(cluster.brokers, **options))
    assert consumer.auto_offset_reset == policy
    if way == "subscribe":
        yield consumer.subscribe(["orders"], start)
    if way == "wait first":
        yield consumer.wait_until_ready()
    values = yield consumer.consume("orders", start)
    yield consumer.wait_until_ready()
    cluster.produce("orders", 3, partition=0)
    assert values + (yield read_through(consumer, 3)) == expected
    yield consumer.close()


@pytest.mark.parametrize("client", [kiel.SingleConsumer, kiel.ManagedConsumer])
@pytest.mark.parametrize("value, policy", [("smallest", "earliest"), ("largest", "latest"), ("error", "none")])
def test_property_accepts_librdkafkas_values(tmp_path, client, value, policy):
    path = tmp_path / "client.properties"
    path.write_bytes(("bootstrap.servers=localhost\nauto.offset.reset=%s\n" % value).encode())
    assert properties.load(str(path), client)["auto_offset_reset"] == policy


def test_group_refuses_none_as_its_policy():
    with pytest.raises(kiel.ConfigurationError, match="auto_offset_reset must be one of"):
        kiel.ManagedConsumer("localhost", "billing", ["orders"], auto_offset_reset=None)
