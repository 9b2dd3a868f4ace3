"""A read to the end that bootstraps from a real isolated broker has the records of its successor."""

import asyncio
import sys

import pytest

import kiel
from tests.kafka.isolatable_servers import CONTROLLER, ISOLATED, IsolatableServers
from tests.support import maven, needs
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(600)]

OLD = "0.9.0.1"
WAIT_SECONDS = 200
VALUES = list(range(20))


@pytest.fixture(params=[OLD, maven.KAFKA])
def servers(request):
    needs.kafka(request.param)
    with ZooKeeperServer() as zookeeper:
        with IsolatableServers(request.param, zookeeper.address if request.param == OLD else None) as servers:
            servers.place_topic("prices", [[ISOLATED, 1, 2]])
            yield servers


async def write(broker, values):
    async with kiel.Producer(broker) as producer:
        for value in values:
            await producer.produce("prices", value, key=str(value))


async def with_records(broker):
    async with kiel.SingleConsumer(broker) as consumer:
        return [each.value async for each in consumer.records("prices", consumer.BEGINNING, consumer.END)]


async def with_table(broker):
    async with kiel.Table(broker, "prices") as table:
        return sorted(table.values())


async def with_command(broker):
    words = ["-m", "kiel", "consume", "prices", "-e", "-b", broker]
    process = await asyncio.create_subprocess_exec(sys.executable, *words, stdout=asyncio.subprocess.PIPE)
    output, _ = await process.communicate()
    assert process.returncode == 0
    return [int(each) for each in output.split()]


def test_reads_at_an_isolated_broker_have_every_record(servers, logbook):
    async def main():
        healthy = servers.bootstrap[CONTROLLER - 1]
        await write(healthy, VALUES[:10])
        servers.cut()
        await until(lambda: ISOLATED not in servers.listed_by(CONTROLLER), WAIT_SECONDS, interval=0.2)
        await write(healthy, VALUES[10:])
        reads = [read(servers.bootstrap[ISOLATED - 1]) for read in (with_records, with_table, with_command)]
        assert await asyncio.gather(*reads) == [VALUES] * 3
        assert servers.listed_by(ISOLATED) == {1, 2, 3}

    asyncio.run(main())
    logbook.allow("")
