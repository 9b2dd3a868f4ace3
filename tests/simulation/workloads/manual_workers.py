"""The applications of ``group_members`` and ``transform`` as two workers with ``ManagedConsumer(partitions=...)``."""

import asyncio

from tests.simulation import consumer_events as events
from tests.simulation import situations
from tests.simulation.faults.consuming import MAX_PARTITIONS
from tests.simulation.faults.scope import registered
from tests.simulation.workloads import group_members, groups, transform

WORKERS = ("member0", "member1")

situations.logged("a manually assigned partition did not exist yet", "correct partitions=")


async def run(world):
    _prepare(world)
    with registered(world.on_consumer_event, _check_listed):
        await group_members.run_group(world, ManualWorker, _observe, lambda _: asyncio.sleep(0), [len(WORKERS)])


async def run_transform(world):
    _prepare(world)
    await transform.run_transformers(world, ManualTransformer, counts=[len(WORKERS)])


def _prepare(world):
    """Use no assignor, and give each worker a partition of every topic."""
    settings = world.settings
    settings.assignor = "default"
    for topic in settings.topics:
        settings.topics[topic] = world.cluster.add_partition(topic) + 1


def _shard(process):
    return WORKERS.index(process.name.partition(".")[0])


def _listed(process, topics):
    """Return the worker's `partitions`, including those that a fault may add."""
    settings = process.world.settings
    counts = dict.fromkeys(topics, MAX_PARTITIONS) if "added_partition" in settings.faults else settings.topics
    return {topic: list(range(_shard(process), counts[topic], len(WORKERS))) for topic in topics}


def _check_listed(process, event):
    if event.kind in (events.DELIVERED, events.STORED) and event.tp[1] % len(WORKERS) != _shard(process):
        process.world.history.violate("unlisted partition used", f"{process.name} {event.kind} {event.tp}")


def _observe(channel, call, response):
    process = channel.connection.socket.process
    if call.api in ("join_group", "consumer_group_heartbeat"):
        process.world.history.violate("manual assignment joined its group", f"{process.name} sent {call.api}")
    events.observe_coordinator(channel, call, response)


class ManualWorker(group_members.Member):
    """As in a StatefulSet, it starts once its predecessor has ended."""

    async def connect(self, topics, kind, **settings):
        process = self.process
        for earlier in self.world.processes[: self.world.processes.index(process)]:
            if _shard(earlier) == _shard(process):
                await asyncio.wait([earlier.task])
        return await groups.connect_consumer(process, None, kind, partitions=_listed(process, topics), **settings)

    def _after_assignment(self, consumer, old, new):
        for tp in sorted(new - self.process.granted):
            self.note(events.GRANTED, tp)
        self.process.granted = set(new)
        return super()._after_assignment(consumer, old, new)

    def loses_idle_offsets(self):
        return True


class ManualTransformer(transform.Transformer):
    """It may overlap its predecessor, which its producer fences before its consumer connects."""

    def __init__(self, process, way):
        super().__init__(process, way)
        self._removal_share = 0
        self._outlasts_producer = False

    def _connect_consumer(self, topics, **settings):
        return super()._connect_consumer(None, partitions=_listed(self._process, topics), **settings)
