"""What the workloads with a consumer group share: its members, their settings and simple input."""

import asyncio
import functools

import kiel
from tests.simulation import group_sessions
from tests.simulation.process import supervise

GROUP = "readers"
INPUT = "input"
OUTPUT = "output"
FEEDS = 10
# A group must catch up this soon after the last record was written.
CATCH_UP_SECONDS = 45
RETRY_SECONDS = 0.3
SAFE_DEFAULTS = (("auto_offset_reset", "earliest"), ("on_error", "hold"), ("isolation_level", "read_committed"))

_ASSIGNORS = {
    "eager": dict(membership_protocol=kiel.RangeProtocol),
    "cooperative": dict(membership_protocol=kiel.CooperativeStickyProtocol),
    "KIP-848": dict(group_protocol="consumer"),
    "default": {},
    "round-robin": dict(membership_protocol=kiel.RoundRobinProtocol),
    "sticky": dict(membership_protocol=kiel.StickyProtocol),
    "auto": dict(group_protocol="auto"),
}


async def run_members(world, writing, main, has_caught_up, counts=(1, 2, 2, 3, 3), idle_seconds=lambda: 0):
    """Run ``main(name, finished, process)`` for one of `counts` members. The Event `finished` tells them to exit.

    `idle_seconds` returns how long the application itself will wait while it works through its backlog.
    """
    random = world.random("members")
    finished = asyncio.Event()
    world.cluster.on_request.append(functools.partial(group_sessions.note_used_member_ids, world.history))
    world.cluster.on_response.append(functools.partial(group_sessions.note_issued_member_id, world.history))

    async def run_member(name, delay):
        await world.sleep(delay)
        await supervise(world, name, functools.partial(main, name, finished))

    async def finish():
        await writing
        seconds = _catch_up_seconds(world.settings) + idle_seconds()
        deadline = world.now() + seconds
        while not has_caught_up() and world.now() < deadline:
            await asyncio.sleep(1)
        if not has_caught_up():
            world.history.violate("no recovery", f"the group has not caught up after {seconds} s")
        finished.set()

    delays = [0] + [
        random.choice([0, random.uniform(0, world.faults_end_at)]) for _ in range(random.choice(counts) - 1)
    ]
    await asyncio.gather(finish(), *(run_member(f"member{number}", each) for number, each in enumerate(delays)))


def _catch_up_seconds(settings):
    """A crashed member can hold up its group for a session, and its open transaction until that times out."""
    timeouts_ms = 2 * settings.consumer["session_timeout_ms"] + settings.producer["transaction_timeout_ms"]
    return max(CATCH_UP_SECONDS, timeouts_ms / 1000 + 15)


async def feed(world, topics):
    """Append records without a client. The last ones follow the faults, in every partition."""
    random = world.random("feed")
    partitions = [(topic, partition) for topic in topics for partition in range(world.settings.topics[topic])]

    while not world.have_faults_ended:
        world.cluster.feed(*random.choice(partitions), random.randint(1, 3))
        await world.sleep(random.expovariate(FEEDS / world.faults_end_at))
    for topic, partition in partitions:
        world.cluster.feed(topic, partition, random.randint(1, 3))


def without_defaults(settings):
    """Omit the safe values, which the checks assume. They then fail if a consumer has another default."""
    return {name: value for name, value in settings.items() if (name, value) not in SAFE_DEFAULTS}


def consumer_settings(process, **settings):
    chosen = process.world.settings
    settings = without_defaults({"deserializer": bytes, **chosen.consumer, **_ASSIGNORS[chosen.assignor], **settings})
    if settings["fetch_interval_ms"]:
        settings["fetch_interval_ms"] = min(settings["fetch_interval_ms"], settings["max_wait_time"] / 2)
    if chosen.assignor == "KIP-848":
        # The group's config replaces it.
        del settings["heartbeat_interval_ms"]
    return settings


async def connect_consumer(process, topics, kind=kiel.ManagedConsumer, **settings):
    return await process.connect(kind, GROUP, topics, **consumer_settings(process, **settings))


async def work(process):
    """Simulate processing time, which occasionally exceeds the time that a rebalance waits."""
    if process.random.random() < 0.3:
        await process.world.sleep(process.random.expovariate(5))
