"""``kiel replay`` as a shell runs it: a group handles its dead letters once more, and each of them once."""

import asyncio
import json

import pytest

import kiel
from kiel.processing import retry_consumer
from tests.support import commands
from tests.support.embedded import embedded_cluster
from tests.support.handling import REAL_TIMES, until


def replayed(home, cluster, *arguments):
    status, out, said = commands.run(home, commands.line_of(cluster, "replay", "dlq.shop.baskets", *arguments))
    assert (status, said) == (0, "")
    return out.decode()


def test_dead_letters_come_again_once(kafka, tmpdir, logbook, monkeypatch):
    monkeypatch.setattr(retry_consumer, "CHECK_SECONDS", 0.5)
    kafka.create_topic("baskets", 3)
    seen = []
    is_bad = True

    def handle(record):
        seen.append(record)
        if is_bad and record.value % 10 == 3:
            raise (ValueError if record.value < 20 else KeyError)("basket %d" % record.value)

    async def run(*arguments):
        return await asyncio.get_running_loop().run_in_executor(None, replayed, tmpdir, kafka, *arguments)

    async def scene():
        nonlocal is_bad
        async with kiel.Producer(kafka.bootstrap) as producer:
            for number in range(40):
                producer.produce("baskets", number, key="k", partition=number % 3, headers={"from": "test"})
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "shop", ["baskets"], **REAL_TIMES)
        processing = consumer.process(handle, max_attempts=1)
        await until(lambda: len(seen) == 40 and consumer.health()["processing"]["events"]["dead_lettered"] == 4)
        first = {record.value: record for record in seen}
        seen.clear()
        is_bad = False
        assert await run("--dry-run") == "dlq.shop.baskets: 4 records would be replayed to retry.shop.baskets.0s\n"
        assert await run("--error", "KeyError") == "dlq.shop.baskets: 2 records replayed to retry.shop.baskets.0s\n"
        summary = json.loads(await run("--json"))
        assert (summary["sent"], summary["sent_before"], summary["no_dead_letters"]) == (2, 2, 0)
        assert (await run()).endswith("0 records replayed to retry.shop.baskets.0s; 4 already replayed\n")
        await until(lambda: len(seen) == 4)
        await consumer.close()
        await processing
        # The handler gets them as they were.
        assert sorted(seen, key=lambda record: record.value) == [first[number] for number in (3, 13, 23, 33)]

    asyncio.run(scene())
    logbook.expect("dead")


@pytest.mark.embedded
def test_what_is_no_dead_letter(tmpdir):
    with embedded_cluster() as cluster:
        cluster.create_topic("dlq.shop.baskets")
        cluster.create_topic("retry.shop.baskets.0s")
        commands.fill(cluster, "dlq.shop.baskets", [{"message": b"\x1b[31m"}])
        cluster.create_topic("orders")
        commands.fill(cluster, "orders", [{"message": b"1"}])
        said = "dlq.shop.baskets: 0 records replayed to retry.shop.baskets.0s; 1 skipped (not dead-letter records)\n"
        assert replayed(tmpdir, cluster) == said
        for topic, problem in (("orders", "not a dead-letter topic"), ("dlq.shop.none", "topic dlq.shop.none")):
            status, _, said = commands.run(tmpdir, commands.line_of(cluster, "replay", topic))
            assert status == 1 and problem in said and "Traceback" not in said
