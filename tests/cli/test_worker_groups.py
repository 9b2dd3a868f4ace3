"""Commands and the groups of workers with `partitions`."""

import asyncio
import datetime
import json

import pytest

import kiel
from tests.support.commands import produce_raw_records
from tests.support.consuming import gathered

CHANGES = [
    "groups reset billing --to beginning --yes",
    "groups reset billing --by -1 --yes",
    "groups reset billing --offsets orders:0=1 --yes",
    "groups delete-offsets billing orders --yes",
    "groups delete billing --yes",
]


def run_worker(brokers, count, group="billing", topic="orders", metadata=None):
    async def work():
        options = dict(partitions={topic: [0]}, auto_offset_reset="earliest", autocommit=False)
        async with kiel.ManagedConsumer(brokers, group, **options) as worker:
            values = await gathered(worker, topic, count, start=None)
            worker.acknowledge()
            await worker.commit_offsets(metadata=metadata)
        return values

    return asyncio.run(work())


@pytest.fixture
def shell(kiel_cluster, kiel_cli):
    for topic in "orders", "other":
        kiel_cluster.create_topic(topic, 1)
        produce_raw_records(kiel_cluster, topic, [{"message": b"1"}, {"message": b"2"}])
    return lambda line: kiel_cli(kiel_cluster, *line.split())


@pytest.mark.parametrize("metadata", [None, "committed by 0.13"])
@pytest.mark.parametrize("command", CHANGES)
def test_change_requires_the_flag(shell, kiel_cluster, command, metadata):
    run_worker(kiel_cluster.brokers, 2, metadata=metadata)

    def offsets():
        return [line.split()[:4] for line in shell("groups lag billing")[1].splitlines()]

    before = offsets()
    status, _, err = shell(command)
    assert status == 1 and "stop them and pass --workers-stopped" in err
    assert "set --zookeeper" in err
    assert offsets() == before
    assert shell(command + " --workers-stopped")[0] == 0
    assert offsets() != before


@pytest.mark.parametrize("uses_zookeeper", [False, True])
def test_flag_never_overrides_members(shell, kiel_cluster, kiel_zookeeper, uses_zookeeper):
    run_worker(kiel_cluster.brokers, 2)
    (hosts,) = kiel_zookeeper.hosts

    async def check():
        if uses_zookeeper:
            member = kiel.GroupedConsumer(kiel_cluster.brokers, "billing", hosts)
        else:
            member = kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["orders"])
        async with member:
            await member.wait_until_ready()
            for command in CHANGES:
                line = f"{command} --workers-stopped --zookeeper {hosts}"
                status, _, err = await asyncio.get_running_loop().run_in_executor(None, shell, line)
                assert status == 1 and "active member" in err, command

    asyncio.run(check())


def test_reset_with_zookeeper_succeeds_with_a_warning(shell, kiel_cluster, kiel_zookeeper, logbook):
    for flag in "", "--workers-stopped":
        assert run_worker(kiel_cluster.brokers, 2) == [1, 2]
        assert shell(f"{CHANGES[0]} --zookeeper {kiel_zookeeper.hosts[0]} {flag}")[0] == 0
    assert len(logbook.expect("Running workers overwrite any change")) == 1


@pytest.mark.parametrize("metadata, is_refused", [(None, True), ("mine", False)])
def test_consume_refuses_the_group_of_another_topics_workers(shell, kiel_cluster, metadata, is_refused):
    run_worker(kiel_cluster.brokers, 2, metadata=metadata)
    status, _, err = shell("consume other -e --group billing")
    assert (status, "workers with partitions=" in err) == (int(is_refused), is_refused)


def test_consume_resumes_where_workers_have_stopped(shell, kiel_cluster):
    run_worker(kiel_cluster.brokers, 2)
    produce_raw_records(kiel_cluster, "orders", [{"message": b"3"}])
    status, out, err = shell("consume orders -e --group billing")
    assert (status, out) == (1, "") and "pass --workers-stopped" in err
    assert shell("consume orders -e --group billing --workers-stopped") == (0, "3\n", "")


@pytest.mark.slow
def test_operator_sees_the_lag_replays_from_a_time_and_deletes_the_group(kafka, kiel_cli):
    name = "operated-workers"
    kafka.create_topic(name, 1)
    now = datetime.datetime.now(datetime.UTC)
    records = [{"message": b"%d" % age, "timestamp": now - datetime.timedelta(hours=age)} for age in (3, 1, 0)]
    produce_raw_records(kafka, name, records[:2])
    assert run_worker(kafka.bootstrap, 2, name, name) == [3, 1]
    produce_raw_records(kafka, name, records[2:])
    assert json.loads(kiel_cli(kafka, "groups", "lag", name, "--json")[1])[name][name]["0"]["lag"] == 1
    assert kiel_cli(kafka, "groups", "reset", name, "--to", "2h", "--workers-stopped", "--yes")[0] == 0
    assert run_worker(kafka.bootstrap, 2, name, name) == [1, 0]
    assert kiel_cli(kafka, "groups", "delete", name, "--workers-stopped", "--yes")[0] == 0
    assert name not in kiel_cli(kafka, "groups", "list")[1]
