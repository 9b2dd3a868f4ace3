"""What ``kiel groups skip`` does and reports. Its waits run on the virtual clock, with the members on the same loop."""

import argparse
import asyncio
import contextlib
import json

import pytest

import kiel
from kiel.cli.commands.group_skip import RequestStore, SkipCommand
from kiel.handlers.tracker import commit_metadata
from tests.support.clients import connected, member_of
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import until


@pytest.fixture
def cluster(kiel_cluster, logbook):
    kiel_cluster.create_topic("t")
    kiel_cluster.produce_many("t", [b"0", b"1", b"{", b"3", b"4"], serializer=bytes)
    yield kiel_cluster
    logbook.allow("cannot be deserialized")
    logbook.allow("group g: skipped t[0] at offset 2")


async def skip(cluster, offset, during_prompt=lambda: None, group="g"):
    args = argparse.Namespace(group=group, yes=True, workers_stopped=False, offset_storage="kafka")
    settings = {"brokers": cluster.brokers}
    async with kiel.Admin(**settings) as admin, RequestStore(group, ("t", 0), settings) as store:
        command = SkipCommand(args, admin, store, settings, ("t", 0), offset)
        record = await command.show_and_confirm()
        during_prompt()
        return await command.skip(record)


@contextlib.asynccontextmanager
async def stuck_member(cluster):
    """Yield the values that the member handles."""
    values = []
    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", values.append)
    await until(lambda: consumer.health()["partitions"].get("t", {}).get(0, {}).get("committed") == 2)
    yield values
    await consumer.close()
    await loop


async def stop_at(cluster, offset):
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.set_offsets("g", {"t": {0: offset}})


async def committed(cluster, group="g"):
    async with kiel.Admin(cluster.brokers) as admin:
        return (await admin.committed(group, "t", metadata=True)).get("t", {}).get(0)


def test_running_group_skips_the_printed_record(cluster, capsys):
    async def main():
        async with stuck_member(cluster) as values:
            assert await skip(cluster, 2) == "group g has skipped t[0] at offset 2"
            await until(lambda: values == [0, 1, 3, 4])
        assert await committed(cluster, "g.kiel-skip") is None

    asyncio.run(main())
    printed = json.loads(capsys.readouterr().out)
    assert (printed["offset"], printed["value"]) == (2, "{")


@pytest.mark.parametrize("offset, error", [(1, "already at offset 2"), (3, "waiting at offset 2"), (9, "no record")])
def test_wrong_offset_skips_nothing(cluster, offset, error):
    async def main():
        async with stuck_member(cluster) as values:
            with pytest.raises(kiel.UsageError, match=error):
                await skip(cluster, offset)
        assert values == [0, 1]
        with pytest.raises(kiel.UsageError, match=error):
            await skip(cluster, offset)
        assert (await committed(cluster)).offset == 2

    asyncio.run(main())


def test_request_that_cannot_be_deleted_is_ended_and_not_listed(cluster):
    cluster.set_api_versions("delete_groups", None, None)

    async def main():
        async with stuck_member(cluster), kiel.Admin(cluster.brokers) as admin:
            await skip(cluster, 2)
            assert await committed(cluster, "g.kiel-skip") == (2, "kiel-skip=ended")
            assert list(await admin.list_groups()) == ["g"]

    asyncio.run(main())


def test_cancelled_command_skips_nothing(cluster):
    async def main():
        async with stuck_member(cluster) as values:
            running = asyncio.ensure_future(skip(cluster, 2))
            while await committed(cluster, "g.kiel-skip") is None:
                await asyncio.sleep(0.01)
            running.cancel()
            await asyncio.wait([running])
            await asyncio.sleep(6)
        assert running.cancelled() and values == [0, 1]

    asyncio.run(main())


def test_error_names_the_missing_acl(cluster):
    async def main():
        async with stuck_member(cluster):
            cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"])
            with pytest.raises(kiel.KielError, match="need the Read permission on group g.kiel-skip"):
                await skip(cluster, 2)

    asyncio.run(main())


def test_acl_is_not_blamed_unless_it_was_denied(cluster):
    async def main():
        async with stuck_member(cluster):
            with pytest.raises(kiel.UsageError, match="no member of group g reports a failure") as raised:
                await skip(cluster, 3)
        assert "permission" not in str(raised.value)

    asyncio.run(main())


def test_denied_member_logs_the_missing_acl(cluster, caplog):
    advice = "after granting this member the Read permission on group g.kiel-skip"

    async def main():
        async with stuck_member(cluster):
            assert advice not in caplog.text
            cluster.push_errors("offset_fetch", ["GROUP_AUTHORIZATION_FAILED"] * 100)
            await until(lambda: advice in caplog.text, 120)

    asyncio.run(main())


@pytest.mark.parametrize("has_loop", [False, True])
def test_subclass_with_its_own_offset_requests_skips_the_record(cluster, has_loop, caplog):
    values = []

    async def consume(consumer):
        with contextlib.suppress(kiel.ClosedError):
            while True:
                values.extend(await consumer.consume("t"))

    async def main():
        consumer = await connected(OwnOffsetsConsumer(cluster.brokers, "g"))
        consumer.assigned = {"t": [0]}
        loop = kiel.consume_until_closed(consumer, "t", values.append) if has_loop else consume(consumer)
        loop = asyncio.ensure_future(loop)
        await until(lambda: "run `kiel groups skip g t:0=2`" in caplog.text)
        assert "has skipped" in await skip(cluster, 2)
        await until(lambda: committed(cluster), accept=lambda found: found.offset == 5)
        await consumer.close()
        await loop

    asyncio.run(main())
    assert values == [0, 1, 3, 4]


def test_record_that_changed_during_the_prompt_is_not_skipped(cluster):
    def recreate():
        cluster.delete_topic("t")
        cluster.create_topic("t")
        cluster.produce_many("t", range(5))

    async def main():
        await stop_at(cluster, 2)
        with pytest.raises(kiel.UsageError, match="nothing was skipped"):
            await skip(cluster, 2, during_prompt=recreate)

    asyncio.run(main())


def test_stopped_group_moves_past_the_record_and_keeps_finished_ones(cluster, capsys):
    cluster.produce_many("t", range(5, 10))
    progress = commit_metadata.CommitMetadata(2, 1, [(3, 5), (6, 8)], {2: 1})

    async def main():
        async with stuck_member(cluster):
            pass
        await stop_at(cluster, (2, commit_metadata.write(progress)))
        assert "is stopped" in await skip(cluster, 2)
        return await committed(cluster)

    offset, text = asyncio.run(main())
    assert offset == 5 and commit_metadata.read(text, 5, 10).done == [(6, 8)]
    assert "kiel groups reset g --offsets=t:0=2:" in capsys.readouterr().err


def test_stopped_group_is_at_the_record_that_follows_a_gap(cluster):
    async def main():
        async with kiel.Producer(cluster.brokers, transactional_id="x") as producer:
            for value in 5, 7:
                async with producer.transaction():
                    await producer.produce("t", value)
        await stop_at(cluster, 6)  # the first transaction's marker
        await skip(cluster, 7)
        assert (await committed(cluster)).offset == 8

    asyncio.run(main())


def test_offset_of_an_active_group_is_not_moved(cluster):
    async def main():
        await stop_at(cluster, 2)
        consumer = await member_of(cluster, deserializer=bytes)
        await consumer.wait_until_ready()
        with pytest.raises(kiel.UsageError, match="waiting at offset 2.*1 active member"):
            await skip(cluster, 2)
        await consumer.close()
        assert (await committed(cluster)).offset == 2

    asyncio.run(main())
