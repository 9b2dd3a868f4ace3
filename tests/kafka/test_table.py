"""Tables on real Kafka: compaction, retention, added partitions, ACLs and a broker restart."""

import asyncio
import contextlib
import json
import sys
import time

import pytest
from tornado import httpclient

import kiel
from tests.support import needs, process, secured
from tests.support.admin_waits import grant
from tests.support.embedded import ROOT
from tests.support.kafka import KafkaServers, free_ports
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TOPIC = "prices"
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}


class Site(process.Server):
    def __init__(self, brokers):
        super().__init__("kiel-table-")
        (self.port,) = free_ports(1)
        module = "tests.kafka.table_server"
        self.start(["env", "PYTHONPATH=" + ROOT, sys.executable, "-m", module, brokers, TOPIC, str(self.port)])

    async def fetch(self, path, **options):
        url = "http://127.0.0.1:%d%s" % (self.port, path)
        return (await httpclient.AsyncHTTPClient().fetch(url, request_timeout=60, **options)).body.decode()

    async def get(self, path):
        return json.loads(await self.fetch(path))

    async def put(self, key, value):
        return json.loads(await self.fetch("/prices", method="POST", body=json.dumps([key, value])))

    async def is_ready(self):
        assert self.running, self.log()
        with contextlib.suppress(ConnectionError, httpclient.HTTPClientError):
            return await self.get("/health/ready")


async def scenario(servers, start_site):
    expected = {}
    first = start_site()

    async def write(writer, others, key, value):
        expected[key] = value
        if value is None:
            del expected[key]
        assert await writer.put(key, value) == expected
        for other in others:
            assert await other.get("/prices?fresh=1") == expected

    async def is_compacted():
        # A segment is rolled by the next write, and only then cleaned.
        for number in range(4):
            await write(first, [], "item-%d" % number, time.time())
        async with kiel.SingleConsumer(servers.bootstrap) as consumer:
            values = [each.value async for each in consumer.records(TOPIC, consumer.BEGINNING, consumer.END)]
        return "outdated" not in values

    async def is_stale():
        return (await first.get("/health/ready"))["tables"][0]["stale_ms"] > 2500

    await until(first.is_ready, interval=0.1)
    for number in range(8):
        await write(first, [], "item-%d" % (number % 4), "outdated")
    await write(first, [], "deleted", 1)
    await write(first, [], "deleted", None)
    await write(first, [], "kept", 1)
    await until(is_compacted, interval=0.1)

    second = start_site()
    await until(second.is_ready, interval=0.1)
    assert await second.get("/prices") == expected
    await write(second, [first], "item-0", None)

    servers.kill(1)
    await until(is_stale, interval=0.1)
    assert await first.get("/prices") == await second.get("/prices") == expected
    servers.start_broker(1)
    for number in range(4):
        await write(first, [second], "item-%d" % number, number)
        await write(second, [first], "new-%d" % number, number)
    (keys,) = [line for line in (await second.fetch("/metrics")).splitlines() if line.startswith("kiel_table_keys")]
    assert float(keys.split()[-1]) == len(expected)
    for site in first, second:
        assert "Traceback" not in site.log()
        assert site.stop() == 0, site.log()


@pytest.mark.release
def test_two_processes_read_their_writes_through_compaction_and_restart():
    needs.kafka()
    with KafkaServers() as servers, contextlib.ExitStack() as sites:
        servers.create_topic(TOPIC, partitions=2, config=COMPACTED)
        asyncio.run(scenario(servers, lambda: sites.enter_context(contextlib.closing(Site(*servers.bootstrap)))))


def test_tables_agree_after_added_partitions_and_deleted_records(kafka, logbook):
    topic = "table-of-moved-keys"
    kafka.create_topic(topic, config={"cleanup.policy": "compact,delete"})

    async def main():
        async with kiel.Table(kafka.bootstrap, topic) as running, kiel.Admin(kafka.bootstrap) as admin:

            async def check(**expected):
                await running.catch_up()
                assert running == expected
                async with kiel.Table(kafka.bootstrap, topic) as new:
                    assert new == expected

            await admin.create_partitions({topic: 2})
            now = int(1000 * time.time())
            async with kiel.Producer(kafka.bootstrap) as producer:
                for key, value in ("expires", 1), ("tea", 1), ("milk", 1):
                    await producer.produce(topic, value, key=key, partition=1, timestamp=now)
                for key, value in ("tea", 2), ("milk", None):
                    await producer.produce(topic, value, key=key, partition=0, timestamp=now + 1)
            await check(expires=1, tea=2)
            await admin.delete_records({topic: {1: None}})
            await check(tea=2)
            # An idle fetch session reports the log start offset, too.
            await admin.delete_records({topic: {0: None}})
            await until(lambda: not running)

    asyncio.run(asyncio.wait_for(main(), 100))
    logbook.expect("keys in several partitions")


def test_table_reloads_after_the_log_cleaner_removes_an_unread_tombstone(kafka, logbook):
    topic = "table-of-expired-tombstones"
    kafka.create_topic(topic, config=dict(COMPACTED, **{"delete.retention.ms": "3000"}))

    async def main():
        may_continue = asyncio.Event()
        # The table prefetches only one batch while its callback waits.
        settings = dict(on_change=lambda *_: may_continue.wait(), max_bytes=1, max_wait_time=200)
        async with kiel.Producer(kafka.bootstrap) as producer, kiel.Table(kafka.bootstrap, topic, **settings) as table:

            async def is_tombstone_removed():
                await producer.produce(topic, 1, key="other")
                async with kiel.SingleConsumer(kafka.bootstrap) as consumer:
                    records = consumer.records(topic, consumer.BEGINNING, consumer.END)
                    return b"revoked" not in [each.key async for each in records]

            await producer.produce(topic, 1, key="revoked")
            # After a stall, wait_for() would wait for a reload, which waits for the callback.
            await until(lambda: "revoked" in table)
            for _ in range(3):
                await producer.produce(topic, 1, key="other")
            await producer.produce(topic, None, key="revoked")
            await until(is_tombstone_removed, interval=0.1)
            may_continue.set()
            await table.catch_up()
            assert table == {"other": 1}

    asyncio.run(asyncio.wait_for(main(), 100))
    logbook.expect("may have expired unread")
    logbook.allow("loads too slowly")


@secured.ONLY_LATEST
def test_read_permission_on_the_topic_suffices(secured_kafka):
    topic = "table-without-describe-configs"
    secured_kafka.create_topic(topic, config=COMPACTED)
    settings = secured_kafka.security.options("SASL_SSL", secured.mechanism_of("PLAIN", secured.TENANT))

    async def main():
        with pytest.raises(kiel.AuthorizationError, match=topic):
            await kiel.Table(topic=topic, **settings).__aenter__()
        principal = "User:" + secured.TENANT
        await grant(secured_kafka, [kiel.Acl(principal, each, "topic", topic) for each in ("read", "write")])
        async with kiel.Table(topic=topic, **settings) as table, kiel.Producer(**settings) as producer:
            await producer.produce(topic, 1, key="tea")
            await table.catch_up()
            assert (table, table.health()["error"]) == ({"tea": 1}, None)

    asyncio.run(asyncio.wait_for(main(), 100))
