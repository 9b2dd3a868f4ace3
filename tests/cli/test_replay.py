"""``kiel replay`` redelivers each dead-letter record to its consumer group once."""

import asyncio
import json

import pytest

import kiel
from kiel.handlers.process import retry_consumer
from tests.support import commands
from tests.support.embedded import embedded_cluster
from tests.support.processing_helpers import REAL_CONSUMER_DEFAULTS
from tests.support.replays import without_waits
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def replay_output(home, cluster, *arguments):
    status, out, err = commands.run(home, commands.command_line(cluster, "replay", "dlq.shop.baskets", *arguments))
    assert (status, without_waits(err)) == (0, "")
    return out.decode()


def test_dead_letter_records_are_replayed_only_once(kafka, tmpdir, logbook, monkeypatch):
    monkeypatch.setattr(retry_consumer, "CHECK_SECONDS", 0.5)
    kafka.create_topic("baskets", 3)
    seen = []
    should_fail = True

    def handle(record):
        seen.append(record)
        if should_fail and record.value % 10 == 3:
            raise (ValueError if record.value < 20 else KeyError)("basket %d" % record.value)

    async def run(*arguments):
        return await asyncio.get_running_loop().run_in_executor(None, replay_output, tmpdir, kafka, *arguments)

    async def scenario():
        nonlocal should_fail
        async with kiel.Producer(kafka.bootstrap) as producer:
            for number in range(40):
                producer.produce("baskets", number, key="k", partition=number % 3, headers={"from": "test"})
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "shop", ["baskets"], **REAL_CONSUMER_DEFAULTS)
        processing = consumer.process(handle, max_attempts=1)
        await until(lambda: len(seen) == 40 and consumer.health()["processing"]["events"]["dead_lettered"] == 4)
        first = {record.value: record for record in seen}
        seen.clear()
        should_fail = False
        *table, total = (await run("--dry-run")).splitlines()
        assert [line.split()[:2] for line in table] == [["ERROR", "COUNT"], ["KeyError", "2"], ["ValueError", "2"]]
        assert total == "dlq.shop.baskets: 4 records would be replayed to retry.shop.baskets.0s"
        assert await run("--error", "KeyError") == "dlq.shop.baskets: 2 records replayed to retry.shop.baskets.0s\n"
        summary = json.loads(await run("--json"))
        assert (summary["sent"], summary["sent_before"], summary["no_dead_letters"]) == (2, 2, 0)
        assert (await run()).endswith("0 records replayed to retry.shop.baskets.0s; 4 already replayed\n")
        await until(lambda: len(seen) == 4)
        await consumer.close()
        await processing
        # The handler receives the original records.
        assert sorted(seen, key=lambda record: record.value) == [first[number] for number in (3, 13, 23, 33)]

    asyncio.run(scenario())
    logbook.expect("dead")


@pytest.mark.embedded
def test_replay_skips_non_dead_letter_records_and_rejects_invalid_topic(tmpdir):
    with embedded_cluster() as cluster:
        cluster.create_topic("dlq.shop.baskets")
        cluster.create_topic("retry.shop.baskets.0s")
        commands.produce_raw_records(cluster, "dlq.shop.baskets", [{"message": b"\x1b[31m"}])
        cluster.create_topic("orders")
        commands.produce_raw_records(cluster, "orders", [{"message": b"1"}])
        expected = (
            "dlq.shop.baskets: 0 records replayed to retry.shop.baskets.0s; 1 skipped (not dead-letter records)\n"
        )
        assert replay_output(tmpdir, cluster) == expected
        for topic, problem in (("orders", "not a dead-letter topic"), ("dlq.shop.none", "topic dlq.shop.none")):
            status, _, err = commands.run(tmpdir, commands.command_line(cluster, "replay", topic))
            assert status == 1 and problem in err and "Traceback" not in err
