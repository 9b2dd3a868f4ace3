"""How long a rolling restart stalls the partitions of a KIP-848 group."""

import asyncio
import itertools
import shutil
import statistics
import tempfile
import time
import uuid
from contextlib import ExitStack, closing
from typing import Any

from benchmarks.suites.rebalance import row
from tests.support import admin, group_log
from tests.support.group_trial import Flow, MemberProcess, Standing

TITLE = "Rolling restart with KIP-848"
DESCRIPTION = (
    "A kiel group and a confluent-kafka group of ten members each consume 500 records/s from 30 partitions, with "
    "default client and broker timings. Every 2.5 s one member of each is replaced. A stall is the time between two "
    "batches of a partition; a record arrives about every 60 ms. For retained partitions it starts when the broker "
    "has the next record, and excludes time in which the producer was stalled."
)

MEMBERS = 10
PARTITIONS = 30
RESTART_SECONDS = 2.5
# A longer gap between two records of a partition means that the producer or the broker was stalled.
PRODUCER_GAP_SECONDS = 0.12
CLIENTS: dict[str, tuple[str, dict[str, Any]]] = {
    "kiel": (
        "tests.support.group_member",
        {"protocol": None, "options": {"group_protocol": "consumer", "auto_offset_reset": "earliest"}},
    ),
    "confluent-kafka": (
        "tests.support.librdkafka_member",
        {"options": {"group.protocol": "consumer", "auto.offset.reset": "earliest"}},
    ),
}


class RestartedGroup:
    def __init__(self, client: str, brokers: list[str], topic: str, flow: Flow) -> None:
        self._program, settings = CLIENTS[client]
        self._settings = dict(settings, brokers=brokers, topic=topic, group="%s-%s" % (topic, client))
        self._directory = tempfile.mkdtemp()
        self._flow = flow
        self._standing = Standing()
        self._members: list[MemberProcess] = []
        self._events: list[dict[str, Any]] = []

    def close(self) -> None:
        for member in self._members:
            member.close()
        shutil.rmtree(self._directory)

    def _start_member(self) -> None:
        self._members.append(MemberProcess(self._directory, "m%d" % len(self._members), self._settings, self._program))

    async def _wait_until_stable(self, count: int) -> None:
        names = [member.name for member in self._members[-count:]]
        since = time.time()
        while not self._standing.is_settled(names, PARTITIONS, since, self._flow.ends, range(PARTITIONS)):
            await asyncio.sleep(0.1)
            for event in itertools.chain.from_iterable(member.news() for member in self._members):
                self._events.append(event)
                self._standing.follow(event)

    async def start(self, count: int) -> None:
        for _ in range(count):
            self._start_member()
        await self._wait_until_stable(count)

    async def restart(self) -> None:
        old = list(self._members)
        for member in old:
            member.terminate()
            self._start_member()
            await asyncio.sleep(RESTART_SECONDS)
        await self._wait_until_stable(len(old))

    def stalls(self, began: float) -> tuple[list[float], list[float]]:
        """Return the stalls of moved partitions and of retained ones since `began`, in seconds."""
        tenures = group_log.tenures(self._events)
        previous: dict[int, float] = {}
        moved: list[group_log.Standstill] = []
        retained: list[group_log.Standstill] = []
        for batch in group_log.handlings(self._events):
            before = previous.get(batch.partition, began)
            previous[batch.partition] = batch.time
            if batch.time > began:
                has_moved = any(before < tenure.began <= batch.time for tenure in tenures[batch.partition])
                if not has_moved:
                    before = max(before, self._flow.appended.get((batch.partition, batch.first), before))
                stall = group_log.Standstill(batch.partition, before, batch.time, batch.first)
                (moved if has_moved else retained).append(stall)
        # The correction is slow, so only the longest stalls get it.
        retained.sort(key=group_log.seconds)
        retained[-500:] = group_log.without_stalls(retained[-500:], self._flow.appended, PRODUCER_GAP_SECONDS)
        return list(map(group_log.seconds, moved)), list(map(group_log.seconds, retained))


async def restart_groups(brokers: list[str], topic: str, clients: list[str], members: int) -> dict[str, Any]:
    flow = Flow(brokers, topic)
    flow.partitions = PARTITIONS
    producing = flow.run()
    with ExitStack() as stack:
        groups = [stack.enter_context(closing(RestartedGroup(each, brokers, topic, flow))) for each in clients]
        await asyncio.gather(*[group.start(members) for group in groups])
        began = time.time()
        await asyncio.gather(*[group.restart() for group in groups])
    flow.running = False
    await producing
    return {client: group.stalls(began) for client, group in zip(clients, groups)}


def measure(port: int, smoke: bool) -> list[Any]:
    topic = "restart-" + uuid.uuid4().hex
    admin.create_topic(port, topic, PARTITIONS, 1, {"message.timestamp.type": "LogAppendTime"})
    clients, members = (["kiel"], 1) if smoke else (list(CLIENTS), MEMBERS)
    results = asyncio.run(asyncio.wait_for(restart_groups(["127.0.0.1:%d" % port], topic, clients, members), 240))
    admin.delete_topic(port, topic)
    rows = []
    for client, (moved, retained) in results.items():
        has_goals = client == "kiel" and not smoke
        for name, summarize in ("mean", statistics.mean), ("longest", max):
            goal = {"at_most": round(1000 * summarize(results["confluent-kafka"][0]) / 2)} if has_goals else {}
            rows.append(row("%s: %s stall of moved partitions" % (client, name), summarize(moved), **goal))
        goal = {"at_most": 500} if has_goals else {}
        rows.append(row("%s: longest stall of retained partitions" % client, max(retained, default=0), **goal))
    return rows
