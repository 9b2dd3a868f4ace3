"""Runs two instances of a program through one event, and records what their operator could observe."""

import asyncio
import collections
import dataclasses
import gc
import itertools
import logging
import math

import kiel
from tests.programs import application, servers
from tests.simulation.process import Process

# The time between two steps of a run
STEP_SECONDS = 15
# An old instance outlives the start of its successor by more than rebalance_drain_ms.
DEPLOY_SECONDS = 35
# Longer than every session timeout, and shorter than transaction_timeout_ms
STALL_SECONDS = 50
# The default of metadata_max_age_ms, and also of max_poll_interval_ms and the liveness probe's stuck_ms
METADATA_SECONDS = 300
# Each partition gets this many records at once, and the slowest program needs about this long for them.
BACKLOG_RECORDS = 500
BACKLOG_SECONDS = 50
# Each partition gets a record at this interval, which is short enough that consume() returns no empty batch.
FEED_SECONDS = 0.7
QUIET_FEED_SECONDS = 10
# With one busy topic, a second one is fed once in this many intervals. The others stay empty.
RARE_FEED_INTERVALS = 25
PROBE_SECONDS = 5
TIMEOUT_SECONDS = 900

Instance = collections.namedtuple("Instance", "program process task")
Message = collections.namedtuple("Message", "time text")


@dataclasses.dataclass
class Record:
    """An input record. Its value is its index in ``Observations.records``."""

    topic: str
    partition: int
    produced_at: float
    handled_at: list = dataclasses.field(default_factory=list)
    output_count: int = 0


@dataclasses.dataclass
class Observations:
    """Times are virtual seconds. ``warnings`` and ``failed_probes`` are Messages."""

    ready_at: float = math.inf
    event_began_at: float = math.inf
    event_ended_at: float = math.inf
    records: list = dataclasses.field(default_factory=list)
    warnings: list = dataclasses.field(default_factory=list)
    failed_probes: list = dataclasses.field(default_factory=list)
    fetched_topics: set = dataclasses.field(default_factory=set)
    # {(topic, partition): the end offset minus the committed offset}
    final_lag: dict = dataclasses.field(default_factory=dict)


def observe(row):
    """Run a row of the table, and return its Observations."""
    return servers.simulate(lambda world: Deployment(world, row).run(), topics=application.topics_of(row))


class WarningCollector(logging.Handler):
    def __init__(self, now, warnings):
        super().__init__(logging.WARNING)
        self._now = now
        self._warnings = warnings

    def emit(self, record):
        self._warnings.append(Message(self._now(), self.format(record)))


class Deployment:
    def __init__(self, world, row):
        self._world = world
        self._cluster = world.cluster
        self._now = world.now
        self._row = row
        self._seen = Observations()
        self._instances = []
        self._feed_interval = FEED_SECONDS
        self._failure = asyncio.get_running_loop().create_future()

    async def run(self):
        # Futures of an earlier row that failed log errors when they are collected.
        gc.collect()
        collector = WarningCollector(self._now, self._seen.warnings)
        logging.root.addHandler(collector)
        try:
            steps = self._spawn(Process(self._world, "operator"), self._run_steps())
            await next(asyncio.as_completed([steps, self._failure], timeout=TIMEOUT_SECONDS))
        finally:
            logging.root.removeHandler(collector)
        return self._seen

    async def _run_steps(self):
        seen = self._seen
        self._cluster.on_request.append(self._note_fetch)
        # These records precede the group's first member.
        self._produce(10)
        await asyncio.sleep(STEP_SECONDS)
        await asyncio.gather(self._start_instance(), self._start_instance())
        # The first instance may have been ready before the second one joined.
        await asyncio.sleep(PROBE_SECONDS)
        seen.ready_at = self._now()
        feed = self._spawn(Process(self._world, "feed"), self._feed())
        await asyncio.sleep(STEP_SECONDS)

        seen.event_began_at = self._now()
        await getattr(self, self._row.event)()
        seen.event_ended_at = self._now()

        await asyncio.sleep(2 * STEP_SECONDS)
        feed.cancel()
        await asyncio.sleep(STEP_SECONDS)
        await asyncio.gather(*[self._stop_instance(each) for each in self._instances])
        self._cluster.on_request.remove(self._note_fetch)
        await self._read_results()

    def _spawn(self, process, coroutine):
        """Start a task whose exception ends the run."""

        def check(task):
            if not task.cancelled() and task.exception() and not self._failure.done():
                self._failure.set_exception(task.exception())

        task = process.run(asyncio.ensure_future, coroutine)
        task.add_done_callback(check)
        return task

    # The events

    async def rolling_deploy(self):
        for old in list(self._instances):
            await self._start_instance()
            await asyncio.sleep(DEPLOY_SECONDS)
            await self._stop_instance(old)

    async def added_partitions(self):
        for topic in servers.TOPICS + servers.OTHER_TOPICS:
            self._cluster.add_partition(topic)
        # Five busy minutes would take too much CPU time.
        self._feed_interval = QUIET_FEED_SECONDS
        await asyncio.sleep(METADATA_SECONDS)
        self._feed_interval = FEED_SECONDS

    async def backlog(self):
        self._produce(BACKLOG_RECORDS)
        await asyncio.sleep(BACKLOG_SECONDS)

    async def long_stall(self):
        # Unless its loop is sleeping, the instance is suspended in the middle of these records.
        self._produce(5)
        await asyncio.sleep(application.RECORD_SECONDS / 2)
        await self._instances[0].process.freeze(STALL_SECONDS)

    # Instances

    async def _start_instance(self):
        """Return once the new instance passes its readiness probe."""
        process = Process(self._world, f"instance-{len(self._world.processes)}")
        self._world.processes.append(process)
        program = process.run(application.create, self._row, process.name, self._note_handled)
        self._instances.append(Instance(program, process, self._spawn(process, program.run())))
        while process.run(program.health_problems, "ready"):
            await asyncio.sleep(1)
        self._spawn(process, self._probe(program))

    async def _stop_instance(self, instance):
        instance.program.stopping.set()
        await instance.task
        self._instances.remove(instance)

    async def _probe(self, program):
        while not program.stopping.is_set():
            for probe in ("alive", "ready"):
                for problem in program.health_problems(probe):
                    self._seen.failed_probes.append(Message(self._now(), f"{probe}: {problem}"))
            await program.sleep_unless_stopping(PROBE_SECONDS)

    # Records

    async def _feed(self):
        for interval in itertools.count():
            self._produce(1, feeds_rare_topic=interval % RARE_FEED_INTERVALS == 0)
            await asyncio.sleep(self._feed_interval)

    def _produce(self, count, feeds_rare_topic=True):
        """Append `count` records to each active input partition, and one to each partition of the other topics."""
        records = self._seen.records
        inputs = application.topics_of(self._row)
        idle = []
        if self._row.traffic == "one_busy":
            idle = inputs[2:] if feeds_rare_topic else inputs[1:]
        for topic, partition in self._cluster.partitions():
            if topic in idle:
                continue
            if topic in inputs:
                values = [b"%d" % (len(records) + index) for index in range(count)]
                records.extend(Record(topic, partition, self._now()) for _ in values)
                self._cluster.append(topic, partition, values)
            elif topic != servers.OUTPUT:
                self._cluster.append(topic, partition, [b"{}"])

    def _note_handled(self, value):
        self._seen.records[value].handled_at.append(self._now())

    def _note_fetch(self, channel, call):
        if call.api == "fetch":
            names = {topic_id: name for name, topic_id in self._cluster.state.topic_ids.items()}
            self._seen.fetched_topics.update(names[each.topic_id] for each in call.body.topics)

    async def _read_results(self):
        state = self._cluster.state
        for tp, (offset, _) in state.group(servers.GROUP).offsets.items():
            self._seen.final_lag[tp] = state.log(*tp).end - offset
        async with kiel.SingleConsumer(servers.BROKERS, isolation_level="read_committed") as consumer:
            async for record in consumer.records(servers.OUTPUT, start=consumer.BEGINNING, until=consumer.END):
                self._seen.records[record.value].output_count += 1
