"""A new consumer group with "latest" is paused, restarted and scaled out, while its topic gains partitions."""

import asyncio
import contextlib

import kiel
from kiel.coordination.starts import group_start
from tests.simulation import situations
from tests.simulation.checks.start_positions import (
    ADDED,
    CLOCK_SKEW_SECONDS,
    DELIVERED,
    EXPIRED,
    FORGOTTEN,
    PRODUCED,
    READY,
    STEP,
    SUBSCRIBED,
    Step,
)
from tests.simulation.process import CallCancelled
from tests.simulation.workloads import grouped_members, groups
from tests.simulation.workloads.groups import INPUT
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer

OTHER = "other"
TOPICS = (INPUT, OTHER)
MAX_ADDED_PARTITIONS = 3

# Ways to commit
AUTOMATIC = "automatic"
MANUAL = "manual"
PROCESS = "process()"
TRANSACTIONAL_PROCESS = "transactional process()"

IN_BACKGROUND = situations.declare("a member with connect_in_background became ready")
READY_WHILE_PAUSED = situations.declare("a paused member became ready")
SCALED_OUT = situations.declare("a member started after a partition was added")


async def run(world):
    group = Group(world)
    world.history.log("workload", f"commits: {group.way}; ZooKeeper: {group.uses_zookeeper}")
    # Members must find the added partitions before the run ends.
    world.settings.client["metadata_max_age_ms"] = min(world.settings.client["metadata_max_age_ms"], 10000)
    group.feed_all()
    await asyncio.sleep(CLOCK_SKEW_SECONDS + 0.1)
    group.note(SUBSCRIBED, None)

    async def main(name, finished, process):
        if not finished.is_set():
            await Member(group, process).run(name, finished)

    faults = grouped_members.ZooKeeperFaults(world, None)
    with contextlib.ExitStack() as stack:
        if group.uses_zookeeper:
            server = ZooKeeperServer(world.network)
            stack.enter_context(simulated_kazoo(server, world.network, faults.add_client))
            stack.enter_context(grouped_members.simulated_member_names(world))
            stack.callback(server.stop)
        counts = [1] if group.way == MANUAL else [1, 2, 3]
        await groups.run_members(world, group.operate(), main, group.has_caught_up, counts)
        await asyncio.wait([each.task for each in world.processes])
        if group.way != MANUAL and group.expire_offset():
            await groups.run_members(world, group.operate(), main, group.has_caught_up, [1])
        await grouped_members.wait_for_kazoo(world, faults.clients)


class Group:
    """What the members have in common, and their operator."""

    def __init__(self, world):
        self._world = world
        self._random = world.random("start positions")
        self.way = self._random.choice([AUTOMATIC, AUTOMATIC, MANUAL, MANUAL, PROCESS, PROCESS, TRANSACTIONAL_PROCESS])
        self.uses_zookeeper = self.way != TRANSACTIONAL_PROCESS and self._random.random() < 0.3
        self.added_count = 0
        self.has_committed = False
        self._final_offsets = {}
        self._caught_up = set()

    def note(self, *fields):
        self._world.history.mark(STEP, Step(*fields))

    def partitions(self):
        return [tp for tp in self._world.cluster.partitions() if tp[0] == INPUT]

    def feed(self, tp):
        (record,) = self._world.cluster.feed(*tp, 1)
        self.note(PRODUCED, tp, record.offset)

    def feed_all(self):
        for tp in self.partitions():
            self.feed(tp)

    def add_partition(self):
        if self.added_count < MAX_ADDED_PARTITIONS:
            self.added_count += 1
            tp = INPUT, self._world.cluster.add_partition(INPUT)
            self.note(ADDED, tp)
            self.feed(tp)

    def expire_offset(self):
        """Expire one offset of the stopped group, unless stale metadata has made its topic look new."""
        stored = self._world.cluster.state.group(groups.GROUP)
        starts = [group_start.read(metadata) for _, metadata in stored.offsets.values()]
        tp = INPUT, 0
        if tp not in stored.offsets or any(start and not start.partition_count for start in starts):
            return False
        self.note(EXPIRED, tp, stored.offsets.pop(tp)[0])
        self._caught_up.clear()
        return True

    def note_delivered(self, record):
        tp = record.topic, record.partition
        self.note(DELIVERED, tp, record.offset)
        if tp in self._final_offsets and record.offset >= self._final_offsets[tp]:
            self._caught_up.add(tp)

    async def operate(self):
        world = self._world
        while not world.have_faults_ended:
            self.feed(self._random.choice(self.partitions()))
            if self._random.random() < 0.15:
                self.add_partition()
            if world.processes and self._random.random() < 0.15:
                self._random.choice(world.processes[-3:]).close(10000)
            await world.sleep(self._random.expovariate(1))
        self._final_offsets = {tp: world.cluster.state.log(*tp).end for tp in self.partitions()}

    def has_caught_up(self):
        """A partition that has not started yet may skip its last record, so it gets another."""
        behind = [tp for tp in self.partitions() if tp not in self._caught_up]
        for tp in behind:
            # The group may stop before it reads these, so the checks do not expect them.
            self._world.cluster.feed(*tp, 1)
        return not behind


class Member:
    def __init__(self, group, process):
        self._group = group
        self._process = process
        self._world = process.world
        self._random = process.random
        self._consumer = None

    async def run(self, name, finished):
        group = self._group
        if group.added_count:
            self._world.history.reach(SCALED_OUT)
        if group.way == MANUAL:
            # A predecessor that is still closing would be a second member.
            for predecessor in self._world.processes[: self._world.processes.index(self._process)]:
                await asyncio.wait([predecessor.task])
            if not group.has_committed:
                for tp in group.partitions():
                    group.note(FORGOTTEN, tp)
        connect = grouped_members.connect if group.uses_zookeeper else groups.connect_consumer
        self._consumer = await connect(
            self._process,
            [INPUT],
            deserializer=bytes,
            auto_offset_reset="latest",
            autocommit=group.way != MANUAL,
            auto_commit_interval_ms=self._random.choice([100, 1000]),
            connect_in_background=self._random.random() < 0.6,
        )
        if group.way in (AUTOMATIC, MANUAL):
            await self._start()
            while not finished.is_set():
                await self._consume()
        else:
            await self._run_process(name, finished)

    async def _start(self):
        """Become ready. Then produce records, and often lose the positions before reading them."""
        consumer = self._consumer
        world = self._world
        consumer.check_usable()
        is_paused = self._random.random() < 0.4
        if is_paused:
            consumer.pause(INPUT)
        await self._wait_until_ready()
        if consumer.connect_in_background:
            world.history.reach(IN_BACKGROUND)
        if is_paused:
            world.history.reach(READY_WHILE_PAUSED)
        if not world.have_faults_ended:
            self._group.feed_all()
            if self._random.random() < 0.4:
                self._group.add_partition()
            event = self._random.choice(["crash", "restart", "subscribe", "subscribe", None, None])
            if event == "crash":
                self._process.crash()
            elif event == "restart":
                self._process.close(10000)
            elif event == "subscribe":
                await consumer.subscribe(list(TOPICS))
                await self._wait_until_ready()
        if is_paused:
            await world.sleep(self._random.uniform(0, 2))
            consumer.resume(INPUT)

    async def _wait_until_ready(self):
        # A rebalance can add partitions between the call's completion and this coroutine's next step.
        while True:
            assigned = list(self._consumer.allocation[INPUT])
            await self._consumer.wait_until_ready()
            if assigned == self._consumer.allocation[INPUT]:
                break
        self._process.log(f"is ready with {assigned}")
        for partition in assigned:
            self._group.note(READY, (INPUT, partition))

    async def _consume(self):
        try:
            batch = await self._process.call(self._consumer.consume_records(INPUT))
            for record in batch:
                self._group.note_delivered(record)
            if batch and self._group.way == MANUAL:
                self._consumer.acknowledge()
                has_offsets = bool(self._consumer.acknowledged.get(INPUT))
                await self._consumer.commit_offsets()
                self._group.has_committed |= has_offsets
        except (kiel.KielError, CallCancelled) as error:
            self._process.log_or_raise(error)
            await asyncio.sleep(groups.RETRY_SECONDS)

    async def _run_process(self, name, finished):
        transactional_id = name if self._group.way == TRANSACTIONAL_PROCESS else None
        handler = self._group.note_delivered
        running = self._consumer.process(handler, ordering="partition", transactional_id=transactional_id)
        waiting = asyncio.ensure_future(finished.wait())
        try:
            await self._start()
            await asyncio.wait([running, waiting], return_when=asyncio.FIRST_COMPLETED)
        finally:
            waiting.cancel()
            await self._consumer.close()
            await running
        if not finished.is_set():
            raise kiel.ClosedError("process() has ended")
