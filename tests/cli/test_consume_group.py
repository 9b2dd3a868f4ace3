"""``kiel consume --group --until`` exits when the consumer group has committed the range, and only then."""

import asyncio
import contextlib
import uuid

import pytest

import kiel
from tests.support import commands, process
from tests.support.waiting import until


@pytest.fixture
def name():
    """A unique name for the test's topic and group."""
    return "drain-" + uuid.uuid4().hex


@contextlib.asynccontextmanager
async def waiting_command(kafka, name):
    """Yield a member that owns partition 0 and commits nothing, and the command once it waits for that member."""
    # The range assignor gives partition 0 to the member whose id sorts first.
    settings = dict(client_id="a", autocommit=False, auto_offset_reset="earliest", heartbeat_interval_ms=100)
    async with kiel.ManagedConsumer(kafka.bootstrap, name, [name], **settings) as member:
        await member.wait_until_ready()
        with contextlib.closing(process.Server("consume-")) as command:
            arguments = "consume", name, "--group", name, "--from-beginning", "-e", "--yes"
            command.start(commands.command_line(kafka, *arguments))
            await until(lambda: "waiting for group" in command.log() or not command.running)
            assert f"waiting for group {name} to commit partition 0 of" in command.log()
            yield member, command


async def printed_numbers(command):
    await until(lambda: not command.running)
    assert command.stop() == 0, command.log()
    assert command.log().count("waiting for group") == 1
    return sorted(int(line) for line in command.log().splitlines() if line.isdigit())


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 2])
def test_command_takes_over_the_uncommitted_records_of_another_member(kafka, name, partitions):
    kafka.create_topic(name, partitions)
    commands.produce_raw_records(kafka, name, [{"message": b"%d" % n, "partition": n % partitions} for n in range(6)])

    async def scenario():
        async with waiting_command(kafka, name) as (member, command), kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce(name, 100, partition=0)
            await member.commit_offsets({name: {0: 1}})
            await member.close()
            assert await printed_numbers(command) == [1, 2, 3, 4, 5]
        async with kiel.Admin(kafka.bootstrap) as admin:
            assert await admin.committed(name) == {name: dict.fromkeys(range(partitions), 6 // partitions)}

    asyncio.run(scenario())


@pytest.mark.slow
def test_command_exits_when_another_member_commits_the_last_record_before_a_marker(kafka, name):
    kafka.create_topic(name)

    async def scenario():
        async with kiel.Producer(kafka.bootstrap, transactional_id=name) as producer:
            async with producer.transaction() as transaction:
                await transaction.produce(name, 0)
        async with waiting_command(kafka, name) as (member, command):
            await member.commit_offsets({name: {0: 1}})
            assert await printed_numbers(command) == []

    asyncio.run(scenario())


def test_command_fails_if_its_offsets_cannot_be_committed(kiel_cluster, kiel_cli, logbook):
    kiel_cluster.produce("orders", 1)
    kiel_cluster.push_errors("offset_commit", ["OFFSET_METADATA_TOO_LARGE"] * 1000)
    status, out, err = kiel_cli(kiel_cluster, *"consume orders --group billing --from beginning -e".split())
    assert (status, out) == (1, "1\n") and "OFFSET_METADATA_TOO_LARGE" in err
    logbook.allow("commit")


def test_command_reads_a_partition_whose_committed_offset_is_beyond_the_end(kiel_cluster, kiel_cli, logbook):
    kiel_cluster.create_topic("orders", 2)
    kiel_cluster.produce("orders", 1, partition=0)

    async def commit():
        async with kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["orders"], autocommit=False) as member:
            await member.wait_until_ready()
            await member.commit_offsets({"orders": {0: 100, 1: 100}})

    asyncio.run(commit())
    assert kiel_cli(kiel_cluster, *"consume orders --group billing -e".split())[:2] == (0, "1\n")
    logbook.expect("offset 100 is out of range")


def test_config_file_sets_the_out_of_range_reset(kiel_cluster, kiel_cli, logbook, ini):
    ini.write("[DEFAULT]\nout-of-range-reset = nearest  # no replay\n")
    kiel_cluster.create_topic("orders", 2)
    for partition in 0, 1:
        kiel_cluster.produce_many("orders", range(3), partition=partition)
    kiel_cluster.delete_records("orders", 0, 2)

    async def commit():
        async with kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["orders"], autocommit=False) as member:
            await member.wait_until_ready()
            await member.commit_offsets({"orders": {0: 1, 1: 100}})

    asyncio.run(commit())
    assert kiel_cli(kiel_cluster, *"consume orders --group billing -e".split())[:2] == (0, "2\n")
    assert len(logbook.expect("resetting to the nearest offset")) == 2


def test_invalid_out_of_range_reset_in_the_config_file_is_refused(kiel_cluster, kiel_cli, ini):
    ini.write("[DEFAULT]\nout-of-range-reset = closest\n")
    status, _, err = kiel_cli(kiel_cluster, "consume", "orders")
    assert status != 0 and "must be one of 'earliest', 'latest', 'nearest', 'none'" in err
