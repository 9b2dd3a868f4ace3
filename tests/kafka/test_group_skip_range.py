"""``kiel groups skip`` gets past 500 bad records in 30 s on real brokers, and works beside kiel 0.20 and 0.21."""

import asyncio
import contextlib
import json
import subprocess
import time

import pytest

import kiel
from tests.support import cache, commands, earlier_version
from tests.support.kafka import KafkaServers
from tests.support.old_kafka import OldKafka
from tests.support.waiting import block_until

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

MEMBER = """
import asyncio, logging, sys
import kiel

brokers, zookeeper, topic, style = sys.argv[1:]
logging.basicConfig()

def check(value):
    if int(value) < 0:
        raise ValueError(value)
    return int(value)

def handle(values):
    for value in list(map(check, values if style == "batch" else [values])):
        print(value, flush=True)

async def main():
    deserializer = check if style == "hold" else int
    consumer = kiel.GroupedConsumer(brokers, topic, zookeeper, deserializer, topics=[topic])
    await consumer.connect()
    await kiel.consume_until_closed(consumer, topic, handle, batch=style == "batch")

asyncio.run(main())
"""


class Group:
    """A consumer group with a topic of the same name. Negative values are bad."""

    def __init__(self, brokers, zookeeper, directory, name, values):
        self._addresses = brokers, zookeeper.address
        self._directory = directory
        self._name = name
        asyncio.run(self._produce(values))

    async def _produce(self, values):
        async with kiel.Producer(self._addresses[0]) as producer:
            await asyncio.gather(*[producer.produce(self._name, each, partition=0) for each in values])

    def _kiel(self, root, *words):
        argv = [*earlier_version.on_python_3(root), "-P", "-m", "kiel", "-b", self._addresses[0], *words]
        return commands.run(self._directory, argv)

    @contextlib.contextmanager
    def stuck_member(self, style, root=cache.ROOT):
        argv = [*earlier_version.on_python_3(root), "-c", MEMBER, *self._addresses, self._name, style]
        out, log = self._directory / "out", self._directory / "log"
        with out.open("w") as stdout, log.open("w") as stderr:
            member = subprocess.Popen(argv, stdout=stdout, stderr=stderr, cwd=self._directory)
        try:
            block_until(lambda: "Traceback" in log.read_text() or "held" in log.read_text(), 90)
            yield lambda: list(map(int, out.read_text().split()))
        finally:
            member.kill()
            member.wait()

    def skip(self, offsets, root=cache.ROOT, options=()):
        """Return the exit status, the printed offsets and stderr."""
        records = f"{self._name}:0={offsets}"
        status, out, err = self._kiel(root, "groups", "skip", self._name, records, "--yes", *options)
        return status, [json.loads(line)["offset"] for line in out.splitlines()], err


@pytest.fixture(scope="module", params=["4.4.0", "0.9.0.1"])
def brokers(request, running_zookeeper):
    config = {"auto.create.topics.enable": "true", "num.partitions": 3}
    is_old = request.param == "0.9.0.1"
    servers = OldKafka(request.param, running_zookeeper.address, config) if is_old else KafkaServers(config=config)
    with servers:
        yield servers.bootstrap[0]


@pytest.mark.parametrize("style", ["hold", "loop", "batch"])
def test_500_records_take_at_most_30_seconds(brokers, zookeeper, tmp_path, request, style):
    name = "range-%s-%s" % (style, brokers.rpartition(":")[2])
    group = Group(brokers, zookeeper, tmp_path, name, [1, *[-1] * 500, 2])
    with group.stuck_member(style) as handled:
        began = time.monotonic()
        status, printed, err = group.skip("1-500")
        seconds = time.monotonic() - began
        print("%s: %.1f s" % (request.node.name, seconds))
        assert (status, printed) == (0, list(range(1, 501))), err
        block_until(lambda: handled() == [1, 2], 60)
    assert seconds < 30


@pytest.mark.parametrize("old_side", ["member", "command"])
def test_release_0_20_skips_single_records_and_ignores_a_range(brokers, zookeeper, tmp_path, old_side):
    (tmp_path / "old").mkdir()
    old = earlier_version.export(str(tmp_path / "old"), earlier_version.RELEASE_0_20)
    name = "range-%s-%s" % (old_side, brokers.rpartition(":")[2])
    group = Group(brokers, zookeeper, tmp_path, name, [1, -1, 2, -1, -1, 3])
    with group.stuck_member("hold", old if old_side == "member" else cache.ROOT) as handled:
        if old_side == "member":
            status, printed, err = group.skip("1-4", options=["--api-timeout-ms", "15000"])
            assert (status, printed, handled()) == (1, [], [1]) and "no member of group" in err
        assert group.skip("1", old if old_side == "command" else cache.ROOT)[:2] == (0, [1])
        block_until(lambda: handled() == [1, 2], 60)
        if old_side == "command":
            assert group.skip("3-5")[:2] == (0, [3, 4])
            block_until(lambda: handled() == [1, 2, 3], 60)


@pytest.mark.parametrize("old_side", ["member", "command"])
def test_range_needs_a_current_member_but_not_a_current_command(brokers, zookeeper, tmp_path, old_side):
    (tmp_path / "old").mkdir()
    old = earlier_version.export(str(tmp_path / "old"), earlier_version.RELEASE_0_21)
    name = "range-21-%s-%s" % (old_side, brokers.rpartition(":")[2])
    group = Group(brokers, zookeeper, tmp_path, name, [1, -1, 2, -1, -1, 3])
    with group.stuck_member("hold", old if old_side == "member" else cache.ROOT) as handled:
        if old_side == "member":
            status, printed, err = group.skip("1-4")
            assert (status, printed, handled()) == (1, [], [1]) and "runs kiel 0.21" in err
        assert group.skip("1-4", old)[:2] == (0, [1, 3, 4])
        block_until(lambda: handled() == [1, 2, 3], 60)
