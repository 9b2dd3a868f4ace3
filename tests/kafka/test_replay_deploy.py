"""A replay that is started over HTTP during a backlog survives a rolling deploy, in every kind of consumer group."""

import asyncio
import json
import pathlib
import sys

import pytest
from tornado.httpclient import AsyncHTTPClient

import kiel
from tests.support import commands, process
from tests.support.waiting import until

PARTITIONS = 4
HISTORY = 200
RECORDS = 6000

MEMBER = """
import asyncio, json, logging, sys, time
from tornado import httpserver, netutil, web
import kiel

broker, zookeeper, topic, kind, seconds = json.loads(sys.argv[1])
handled = open("handled", "a", 1)
logging.basicConfig()

async def handle(record):
    began = time.time()
    await asyncio.sleep(seconds)
    handled.write("%f %d\\n" % (began, record.value))

async def main():
    # The group skips the history, so only the replay delivers it.
    options = dict(topics=[topic], auto_offset_reset="latest")
    if kind == "zookeeper":
        member = kiel.GroupedConsumer([broker], topic, [zookeeper], **options)
    elif kind == "consumer":
        member = kiel.ManagedConsumer([broker], topic, group_protocol="consumer", **options)
    else:
        assignor = kiel.RoundRobinProtocol if kind == "eager" else kiel.CooperativeStickyProtocol
        member = kiel.ManagedConsumer([broker], topic, membership_protocol=assignor, **options)

    class Replay(web.RequestHandler):
        async def post(self):
            await member.seek_to_beginning(topic)
            self.write(repr(time.time()))

    sockets = netutil.bind_sockets(0, "127.0.0.1")
    httpserver.HTTPServer(web.Application([("/replay", Replay)])).add_sockets(sockets)
    processing = member.process(handle, ordering="partition")
    await member.wait_until_ready()
    with open("port", "w") as file:
        file.write(str(sockets[0].getsockname()[1]))
    await kiel.run_until_stopped(member, processing)

asyncio.run(main())
"""


def read(member, name):
    path = pathlib.Path(member.directory, name)
    return path.read_text() if path.exists() else ""


def handled_since(start, members):
    """Return [(time, record number)] in the order of handling."""
    rows = [line.split() for member in members for line in read(member, "handled").split("\n")[:-1]]
    return sorted((float(at), int(number)) for at, number in rows if float(at) > start)


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", ["zookeeper", "eager", "cooperative", "consumer"])
def test_replay_during_a_backlog_survives_a_deploy(kafka, zookeeper, record_property, kind):
    topic = "replay-" + kind
    kafka.create_topic(topic, partitions=PARTITIONS)
    members = old, new = process.Server("kiel-member-"), process.Server("kiel-member-")

    async def start(member, seconds_per_record):
        arguments = json.dumps([kafka.bootstrap[0], zookeeper.address, topic, kind, seconds_per_record])
        member.start(["env", "PYTHONPATH=" + commands.ROOT, sys.executable, "-c", MEMBER, arguments])
        return await until(lambda: read(member, "port"), 60, describe=member.log)

    async def produce(numbers):
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce(topic, each, partition=each % PARTITIONS) for each in numbers])

    async def main():
        await produce(range(HISTORY))
        port = await start(old, 0.5)
        await produce(range(HISTORY, RECORDS))
        await until(lambda: len(handled_since(0, [old])) >= 16, 60, describe=old.log)
        response = await AsyncHTTPClient().fetch("http://127.0.0.1:%s/replay" % port, method="POST", body="")
        await start(new, 0)
        assert await asyncio.get_running_loop().run_in_executor(None, old.stop) == 0, old.log()
        last = set(range(RECORDS - PARTITIONS, RECORDS))
        await until(lambda: last <= {number for _, number in handled_since(0, members)}, 90, interval=0.5)
        return float(response.body)

    try:
        sought_at = asyncio.run(main())
        handled = handled_since(sought_at, members)
    finally:
        for member in members:
            member.close()
    stall = 0
    for partition in range(PARTITIONS):
        times, numbers = zip(*[row for row in handled if row[1] % PARTITIONS == partition])
        # Buffered records are still handled until the replay starts.
        assert list(numbers[numbers.index(partition) :]) == list(range(partition, RECORDS, PARTITIONS))
        stall = max(stall, *[later - earlier for earlier, later in zip((sought_at, *times), times)])
    record_property("figures", "Replay (%s): %d records, longest stall %.1f s" % (kind, len(handled), stall))
