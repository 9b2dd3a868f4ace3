"""A Table served by two Tornado processes, through log compaction and a broker restart."""

import asyncio
import contextlib
import json
import sys
import time

import pytest
from tornado import httpclient

import kiel
from tests.support import needs, process
from tests.support.embedded import ROOT
from tests.support.kafka import KafkaServers, free_ports

pytestmark = pytest.mark.slow

TOPIC = "prices"
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}


class Site(process.Server):
    def __init__(self, brokers):
        super().__init__("kiel-table-")
        (self.port,) = free_ports(1)
        module = "tests.support.table_server_py3"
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


async def eventually(check):
    deadline = time.monotonic() + 60
    while not await check():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.1)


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

    await eventually(first.is_ready)
    for number in range(8):
        await write(first, [], "item-%d" % (number % 4), "outdated")
    await write(first, [], "deleted", 1)
    await write(first, [], "deleted", None)
    await write(first, [], "kept", 1)
    await eventually(is_compacted)

    second = start_site()
    await eventually(second.is_ready)
    assert await second.get("/prices") == expected
    await write(second, [first], "item-0", None)

    servers.kill(1)
    await eventually(is_stale)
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


def test_two_processes_read_their_writes_through_compaction_and_restart():
    needs.kafka()
    with KafkaServers() as servers, contextlib.ExitStack() as sites:
        servers.create_topic(TOPIC, partitions=2, config=COMPACTED)
        asyncio.run(scenario(servers, lambda: sites.enter_context(contextlib.closing(Site(*servers.bootstrap)))))
