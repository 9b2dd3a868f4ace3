"""An operator replays a busy group's dead letters, while its members start, stop and expire."""

import asyncio
import contextlib

import kiel
from kiel.handlers.failures import retry_topics
from kiel.protocol.records import BatchBuilder
from tests.simulation import situations
from tests.simulation.checks.replays import REPLAYS, ReplayRun
from tests.simulation.cluster import BOOTSTRAP
from tests.simulation.history import record_id
from tests.simulation.process import Process
from tests.simulation.workloads import grouped_members, groups
from tests.simulation.workloads.groups import GROUP, INPUT
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer
from tests.support.replays import replay

TOPICS = (INPUT,)
FAULTS = ("close", "crash", "freeze", "coordinator_move", "leader_move", "member_removal", "lost_responses", "restart")
RECORDS_PER_PARTITION = 6
DEAD_LETTERS = f"dlq.{GROUP}.{INPUT}"
REPLAY_TOPIC = f"retry.{GROUP}.{INPUT}.0s"

STOPPED = situations.declare("a member stopped while it handled a replayed record")
CRASHED = situations.declare("a member crashed while it handled a replayed record")
EXPIRED = situations.declare("a member's ZooKeeper session expired while it handled a replayed record")
REJECTED_AGAIN = situations.declare("dead letters were replayed before the fix")


async def run(world):
    await Service(world).run()


class Service:
    """Its handler rejects some of the first records until the operator has seen them all committed."""

    def __init__(self, world):
        self._world = world
        self._random = world.random("replays")
        self._partitions = range(world.settings.topics[INPUT])
        records = [each for n in self._partitions for each in world.cluster.feed(INPUT, n, RECORDS_PER_PARTITION)]
        self._run = ReplayRun(records, self._random.sample(records, len(records) * 2 // 3), set(), set())
        self._bad = {each.id for each in self._run.rejected}
        self._is_fixed = False
        self._zookeeper = ZooKeeperServer(world.network) if self._random.random() < 0.5 else None
        self._styles = self._random.choice([["loop"], ["loop"], ["batch"], ["loop", "batch", "process"]])
        self._disturbances = self._random.randint(1, 3)
        self._replaying = set()  # the processes whose handler has a replayed record

    async def run(self):
        world = self._world
        world.history.mark(REPLAYS, self._run)
        if self._zookeeper is None:
            await groups.run_members(world, self._operate(), self._member, self._has_caught_up)
            return
        faults = grouped_members.ZooKeeperFaults(world, self._zookeeper)
        with contextlib.ExitStack() as stack:
            stack.enter_context(simulated_kazoo(self._zookeeper, world.network, faults.add_client))
            stack.enter_context(grouped_members.simulated_member_names(world))
            stack.callback(self._zookeeper.stop)
            await groups.run_members(world, self._operate(), self._member, self._has_caught_up)
            await grouped_members.wait_for_kazoo(world, faults.clients)

    # The members

    async def _member(self, name, finished, process):
        connect = groups.connect_consumer if self._zookeeper is None else grouped_members.connect
        consumer = await connect(process, TOPICS, deserializer=record_id)
        style = process.random.choice(self._styles)
        running_calls = []

        async def handle(argument):
            if running_calls and style != "process":
                self._world.history.violate("calls of a loop's handler overlap", process.name)
            running_calls.append(argument)
            try:
                await self._handle(process, argument if style == "batch" else [argument])
            finally:
                running_calls.pop()

        if style == "process":
            running = asyncio.ensure_future(consumer.process(handle))
        else:
            running = kiel.consume_until_closed(consumer, INPUT, handle, records=True, batch=style == "batch")
        waiting = asyncio.ensure_future(finished.wait())
        await asyncio.wait([waiting, process.stopping, running], return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        await consumer.close()
        await running

    async def _handle(self, process, records):
        self._run.calls.update((each.value, each.topic, each.partition, each.offset) for each in records)
        ids = {each.value for each in records}
        is_replayed = not self._bad.isdisjoint(ids)
        if is_replayed and not self._is_fixed:
            raise kiel.Reject("a bug")
        if is_replayed:
            self._replaying.add(process)
        try:
            await asyncio.sleep(process.random.expovariate(2 if is_replayed else 20))
        finally:
            self._replaying.discard(process)
        if not process.has_crashed:
            self._run.handled.update(ids)

    # The operator

    async def _operate(self):
        # It is not among the processes that faults hit, because the checks need to know what it has done.
        process = Process(self._world, "operator")
        await self._until_caught_up()
        if self._random.random() < 0.3:
            self._world.history.reach(REJECTED_AGAIN)
            await process.run(asyncio.ensure_future, self._replay(process))
            await self._until_caught_up()
        self._is_fixed = True
        disturbing = asyncio.ensure_future(self._disturb())
        await process.run(asyncio.ensure_future, self._replay(process))
        self._write_for_another_group()
        await self._until_caught_up()
        disturbing.cancel()
        await self._world.recovery()

    async def _replay(self, process):
        deadline = self._deadline()
        while self._world.now() < deadline:
            try:
                await replay(BOOTSTRAP, DEAD_LETTERS, **self._world.settings.client)
            except kiel.KielError as error:
                process.log(f"kiel replay failed: {error}")
                await asyncio.sleep(groups.RETRY_SECONDS)
            else:
                process.log("kiel replay succeeded")
                return

    def _write_for_another_group(self):
        """Groups can share a replay topic. This record's offset is none of the input's."""
        state = self._world.cluster.state
        if REPLAY_TOPIC not in state.topics:
            return
        headers = [(retry_topics.GROUP, b"other"), (retry_topics.OFFSET, b"1000000")]
        builder = BatchBuilder()
        builder.append(state.timers.timestamp(), None, b"%d:" % self._run.records[0].id, headers)
        state.write(REPLAY_TOPIC, 0, builder.build())

    async def _disturb(self):
        """Feed live records, and end some members during a replayed call."""
        while True:
            await asyncio.sleep(self._random.expovariate(3))
            if not self._replaying:
                continue
            self._run.records.extend(self._world.cluster.feed(INPUT, self._random.choice(self._partitions), 1))
            process = min(self._replaying, key=lambda each: each.name)
            if self._disturbances and not (process.stopping.done() or process.is_frozen):
                self._disturbances -= 1
                self._end(process)

    def _end(self, process):
        sessions = [] if self._zookeeper is None else self._zookeeper.sessions.values()
        own = [each for each in sessions if each.process is process]
        kind = self._random.choice([STOPPED, CRASHED, *[EXPIRED] * len(own)])
        self._world.history.reach(kind)
        process.log(kind)
        if kind == STOPPED:
            process.run(process.close, 10000)
        elif kind == CRASHED:
            process.crash()
        else:
            self._zookeeper.expire(own[0])

    def _deadline(self):
        return max(self._world.now(), self._world.faults_end_at) + groups.CATCH_UP_SECONDS

    async def _until_caught_up(self):
        deadline = self._deadline()
        while not self._has_caught_up() and self._world.now() < deadline:
            await asyncio.sleep(0.2)

    def _has_caught_up(self):
        state = self._world.cluster.state
        group = state.group(GROUP, create=False)
        offsets = {} if group is None else group.offsets
        tps = [(topic, each) for topic in (INPUT, REPLAY_TOPIC) if topic in state.topics for each in self._partitions]
        return all(offsets.get(tp, (0,))[0] == state.log(*tp).end for tp in tps)
