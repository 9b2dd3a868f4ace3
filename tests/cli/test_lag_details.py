"""The AGE and OWNER of ``kiel groups lag``, and the lag of a partition without a committed offset."""

import asyncio
import json
import os
import time

import pytest

import kiel
from kiel.cli.commands import group_lag, output
from kiel.clients.admin import lag_inspector
from tests.support.asyncio_loop import async_test
from tests.support.clients import LONG_SESSION_MS, addresses_of

HOUR_MS = 3600000


def hours_ago(hours):
    return int(time.time() * 1000) - hours * HOUR_MS


@pytest.fixture
def lag(kiel_cluster, kiel_cli):
    """Return a function that commits offsets for group g, and returns the command's partitions of topic t."""

    def run(offsets=None, *flags, warning=""):
        if offsets:
            assert kiel_cli(kiel_cluster, "groups", "reset", "g", "--offsets", "t:" + offsets, "--yes")[0] == 0
        status, out, err = kiel_cli(kiel_cluster, "groups", "lag", "g", "--json", *flags)
        assert status == 0 and warning in err and bool(err) == bool(warning)
        return list(json.loads(out)["g"]["t"].values())

    return run


def hours(partitions):
    return [each["age_ms"] and each["age_ms"] // HOUR_MS for each in partitions]


@pytest.mark.parametrize("compression", [None, "gzip"])
@pytest.mark.parametrize("server", ["kiel_cluster", pytest.param("kafka", marks=pytest.mark.slow)])
def test_age_is_that_of_the_record_at_the_committed_offset(request, kiel_cli, server, compression):
    cluster = request.getfixturevalue(server)
    name = "ages-%s" % compression
    cluster.create_topic(name, 5)

    async def fill():
        options = dict(serializer=bytes, compression=compression, linger_ms=1000)
        async with kiel.Producer(addresses_of(cluster), **options) as producer:
            # Three partitions have one batch each, of very different sizes.
            for partition, size in enumerate([10, 3000, 100000]):
                for age in 5, 3, 1:
                    producer.produce(name, os.urandom(size), partition=partition, timestamp=hours_ago(age))
            producer.produce(name, b"", partition=3, timestamp=hours_ago(-1))
        async with kiel.Producer(addresses_of(cluster), transactional_id=name) as producer:
            async with producer.transaction():
                await producer.produce(name, 0, partition=4)
        async with kiel.Admin(addresses_of(cluster)) as admin:
            # Only the commit marker follows offset 0 of the last partition.
            await admin.set_offsets(name, {name: {0: 0, 1: 1, 2: 2, 3: 0, 4: 1}})

    asyncio.run(fill())
    status, out, err = kiel_cli(cluster, "groups", "lag", name)
    assert (status, err) == (0, "")
    table = [line.split() for line in out.splitlines()]
    assert table[0][-3:] == ["LAG", "AGE", "OWNER"]
    assert [row[-2] for row in table[1:]] == ["5h00m", "3h00m", "1h00m", "0s", "-"]


def test_only_lagging_partitions_are_fetched(kiel_cluster, lag):
    kiel_cluster.create_topic("t", 2)
    for partition in 0, 1:
        kiel_cluster.produce("t", 0, partition=partition, timestamp=hours_ago(2))
    kiel_cluster.track_requests()
    assert hours(lag("0=1,1=1")) == [None, None]
    assert not kiel_cluster.requests("fetch")
    assert hours(lag("1=0")) == [None, 2]


def test_added_partition_counts_its_retained_records_as_lag(kiel_cluster, lag):
    kiel_cluster.create_topic("t", 3)
    kiel_cluster.create_topic("unused")
    kiel_cluster.produce("unused", 0)
    for age in 4, 3, 2:
        kiel_cluster.produce("t", 0, partition=1, timestamp=hours_ago(age))
    kiel_cluster.delete_records("t", 1, 1)
    partitions = lag("0=0")
    assert [(each["committed"], each["lag"]) for each in partitions] == [(0, 0), (None, 2), (None, 0)]
    assert hours(partitions) == [None, 3, None]

    async def lag_of_unused_topic():
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            return (await admin.lag("g", ["t", "unused"]))["unused"]

    assert asyncio.run(lag_of_unused_topic()) == {0: (None, 1, None)}


@pytest.mark.parametrize(
    "error, warning", [("TOPIC_AUTHORIZATION_FAILED", ""), ("OFFSET_OUT_OF_RANGE", "AGE is unknown for 1 partition(s)")]
)
def test_unreadable_record_has_lag_but_no_age(kiel_cluster, lag, error, warning):
    kiel_cluster.create_topic("t")
    kiel_cluster.produce("t", 0)
    kiel_cluster.push_errors("fetch", [error])
    (partition,) = lag("0=0", warning=warning)
    assert (partition["lag"], partition["age_ms"]) == (1, None)


def test_fetched_bytes_are_bounded(kiel_cluster, lag, monkeypatch):
    monkeypatch.setattr(lag_inspector, "REQUEST_BYTES", 4096)
    monkeypatch.setattr(lag_inspector, "GROUP_BYTES", 4096)
    kiel_cluster.create_topic("t", 20)
    for partition in range(20):
        kiel_cluster.produce("t", "x" * 500, partition=partition, timestamp=hours_ago(1))
    partitions = lag("0=0", warning="AGE is unknown for 12 partition(s)")
    assert hours(partitions) == [1] * 8 + [None] * 12


def test_groups_wait_for_a_failing_broker_concurrently(kiel_cluster, kiel_cli, monkeypatch):
    monkeypatch.setattr(lag_inspector, "LOOKUP_SECONDS", 0.5)
    events = []
    look_up = lag_inspector.LagInspector.first_timestamps

    async def first_timestamps(admin, ranges):
        events.append("began")
        results = await look_up(admin, ranges)
        events.append("ended")
        return results

    monkeypatch.setattr(lag_inspector.LagInspector, "first_timestamps", first_timestamps)
    kiel_cluster.create_topic("t")
    kiel_cluster.produce("t", 0)
    for group in "abc":
        assert kiel_cli(kiel_cluster, "groups", "reset", group, "--offsets", "t:0=0", "--yes")[0] == 0
    kiel_cluster.push_errors("fetch", ["NOT_LEADER_OR_FOLLOWER"] * 1000)
    status, out, err = kiel_cli(kiel_cluster, "groups", "lag")
    assert events == ["began"] * 3 + ["ended"] * 3
    assert status == 0 and [line.split()[-3:] for line in out.splitlines()[1:]] == [["1", "-", "-"]] * 3
    assert err.count("AGE is unknown for 1 partition(s): the lookup timed out") == 3


@pytest.mark.parametrize("is_failing", [False, True])
def test_only_timeouts_raise_the_number_of_concurrent_lookups(kiel_cluster, kiel_cli, monkeypatch, is_failing):
    monkeypatch.setattr(group_lag, "CONCURRENT_GROUPS", 2)
    running, counts = [], []
    look_up = lag_inspector.LagInspector.first_timestamps

    async def first_timestamps(admin, ranges):
        running.append(ranges)
        counts.append(len(running))
        results = await look_up(admin, ranges)
        running.pop()
        return results

    monkeypatch.setattr(lag_inspector.LagInspector, "first_timestamps", first_timestamps)
    kiel_cluster.create_topic("t")
    kiel_cluster.produce("t", 0)
    for group in "abcdef":
        assert kiel_cli(kiel_cluster, "groups", "reset", group, "--offsets", "t:0=0", "--yes")[0] == 0
    if is_failing:
        monkeypatch.setattr(lag_inspector, "LOOKUP_SECONDS", 0.5)
        kiel_cluster.push_errors("fetch", ["NOT_LEADER_OR_FOLLOWER"] * 1000)
    status, _, err = kiel_cli(kiel_cluster, "groups", "lag")
    assert status == 0
    assert max(counts) > 2 if is_failing else max(counts) == 2
    assert err.count("AGE is unknown") == (6 if is_failing else 0)


@async_test
async def test_owner_is_the_member_that_consumes_the_partition(kiel_cluster, kiel_zookeeper, kiel_cli, logbook):
    kiel_cluster.create_topic("t")

    async def owner(*flags):
        arguments = kiel_cluster, "groups", "lag", "g", "--zookeeper", kiel_zookeeper.hosts[0], *flags
        return (await asyncio.get_running_loop().run_in_executor(None, kiel_cli, *arguments))[1]

    options = dict(topics=["t"], zk_session_timeout_ms=LONG_SESSION_MS, client_id="web\u202e")
    async with kiel.GroupedConsumer(kiel_cluster.brokers, "g", kiel_zookeeper.hosts, **options) as old:
        await old.wait_until_ready()
        assert (await owner()).split()[-1] == old.name.replace("\u202e", r"\u202e")
        for protocol in "classic", "consumer":
            async with kiel.ManagedConsumer(kiel_cluster.brokers, "g", ["t"], group_protocol=protocol) as new:
                await new.wait_until_ready()
                member_id = new.health()["member_id"]
                assert (await owner()).split()[-1] == "127.0.0.1/" + member_id
                assert json.loads(await owner("--json"))["g"]["t"]["0"]["owner"] == member_id


def test_failed_owner_lookup_only_warns(kiel_cluster, lag):
    kiel_cluster.create_topic("t")
    lag("0=0")
    kiel_cluster.push_errors("describe_groups", ["GROUP_AUTHORIZATION_FAILED"])
    assert lag(None, "--topic", "t", warning="OWNER is unknown")[0]["lag"] == 0


@pytest.mark.parametrize(
    "seconds, text", [(0, "0s"), (59.9, "59s"), (60, "1m00s"), (3725, "1h02m"), (86400 * 400 + 3600, "400d01h")]
)
def test_age_is_shown_in_its_largest_units(seconds, text):
    assert output.age_text(int(seconds * 1000)) == text
