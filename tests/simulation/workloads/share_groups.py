"""A share group whose jobs are healthy, slow, undecodable, always fail or crash the process."""

import asyncio
import logging

from kiel.testing.apis.share_groups import share_group
from tests.simulation.faults.scope import duration, fault_period, registered
from tests.simulation.history import CLOSING, OUTAGE, STATE_LOST
from tests.simulation.process import supervise
from tests.simulation.share_history import (
    CRASHING,
    HEALTHY,
    LOCK_SECONDS,
    POISON,
    SHARE_RUN,
    SLOW,
    UNDECODABLE,
    Job,
    ShareRun,
)
from tests.simulation.workloads import share_faults
from tests.simulation.workloads.share_observer import GROUP, TOPIC, Observer
from tests.simulation.workloads.share_workers import CLOSE_MS, ConsumeApplication, ProcessApplication

TOPICS = (TOPIC,)
# A new cluster has no jobs, and size limits concern only the producer of dead letters.
EXCLUDED_FAULTS = ("replaced_cluster", "message_size_limit", "request_size_limit")

FEEDS = 6
# The group must finish its jobs this soon after the faults. Isolated slow jobs run one after another.
CATCH_UP_SECONDS = 90


async def run(world):
    # Idle workers cost as much CPU time as busy ones, so most runs use only the end of the fault period.
    await world.sleep(max(0, world.faults_end_at - world.random("share period").choice([3, 3, 5, 15])))
    await JobQueue(world).run()


class JobQueue:
    """Chooses the group's configs, the workers' options and the jobs, and runs them."""

    def __init__(self, world):
        self._world = world
        self._history = world.history
        self._state = world.cluster.state
        self._random = world.random("share group")
        pick = self._random.choice
        chance = self._random.random
        self._run = ShareRun(limit=pick([2, 3, 3, 5, 5]), renews=chance() < 0.9)
        self.observer = Observer(world, self._run)
        self.has_outages = chance() < 0.25
        self.fails_deserializer = chance() < 0.4
        self.options = dict(
            concurrency=pick([1, 3, 10]),
            batch_size=pick([None, None, None, 3]),
            max_records_per_second=pick([None] * 5 + [50]),
            on_failure=pick(["dead-letter", "dead-letter", "skip"]),
            max_attempts=1 if self.has_outages else pick([1, 3, 3, 4]),
            outage_errors=ConnectionError,
            backoff_ms=pick([100, 300, 1000]),
            backoff_max_ms=1000,
            # Without a circuit breaker, only outage_errors protects healthy jobs.
            circuit_breaker_threshold=pick([2, 5, 20] + [None] * 3 * self.has_outages),
            # The last jobs may all be poison, which looks like an outage.
            circuit_breaker_max_open_ms=4000,
        )
        chances = {share_faults.session_errors: 0.3, share_faults.throttled_fetches: 0.12}
        self._faults = [fault for fault in chances if world.settings.faults and chance() < chances[fault]]
        self._is_interrupted = chance() < 0.7
        self.is_fault_free = self._run.renews and not (world.settings.faults or self._is_interrupted)
        self.is_outage = False
        self._applications = []
        self._is_finished = False

    async def run(self):
        world = self._world
        random = self._random
        run = self._run
        self._history.mark(SHARE_RUN, run)
        self._history.log("workload", f"limit {run.limit}, renews {run.renews}, {self.options}")
        self._state.features["share.version"] = 1
        self._state.group_configs[GROUP] = {
            "share.auto.offset.reset": "earliest",
            "share.delivery.count.limit": str(run.limit),
            "share.record.lock.duration.ms": str(LOCK_SECONDS * 1000),
            "share.renew.acknowledge.enable": str(run.renews).lower(),
        }
        work = [share_faults.repeat(world, each) for each in self._faults]
        work += [share_faults.Interruptions(world, self.observer).run()] if self._is_interrupted else []
        work += [self._outages()] if self.has_outages else []
        delays = [0] + [random.uniform(0, world.faults_end_at - world.now()) for _ in range(random.choice([0, 0, 1]))]
        for number, delay in enumerate(delays):
            kind = random.choice([ProcessApplication] * 3 + [ConsumeApplication] * 2)
            work.append(self._supervise(f"worker{number}", kind, delay))
        # The observer sees each response before a fault changes it.
        world.cluster.on_response.insert(0, self.observer.on_response)
        with registered(logging.getLogger("kiel").handlers, self.observer):
            await asyncio.gather(self._feed_and_finish(), *work)
            await asyncio.gather(*(process.task for process in world.processes))
        self._record_results()

    # Jobs

    async def _feed_and_finish(self):
        world = self._world
        random = world.random("jobs")
        mean_pause = (world.faults_end_at - world.now()) / FEEDS
        pills = random.choice([0, 0, 1, 1, 1, 2])
        has_bad_import = random.random() < 0.2
        while not world.have_faults_ended:
            kinds = random.choices([HEALTHY, SLOW, POISON, UNDECODABLE], [24, 1, 3, 1], k=random.choice([1, 2, 5, 10]))
            if pills and random.random() < 0.5:
                self._enqueue(random, random.sample([CRASHING] + [HEALTHY] * 4, 5), max(0, self._run.limit - 3))
                pills = pills - 1
            if has_bad_import and random.random() < 0.5:
                self._enqueue(random, [POISON] * 15, 0)
                has_bad_import = False
            used_deliveries = random.choice([0, 0, 0, self._run.limit - 2] + [self._run.limit - 1] * 2)
            if used_deliveries and random.random() < 0.7:
                # A job that waits for its retry gives faults time to hit its last deliveries.
                kinds.insert(0, POISON)
            self._enqueue(random, kinds, used_deliveries)
            await world.sleep(random.expovariate(1 / mean_pause) * random.choice([0, 1, 1]))
        # Let the last fault recreate the topic.
        await asyncio.sleep(0.001)
        self._enqueue(random, [HEALTHY] * 3, 0)
        deadline = world.now() + CATCH_UP_SECONDS
        while not self._has_caught_up() and world.now() < deadline:
            await asyncio.sleep(0.1)
        if not self._has_caught_up():
            self._history.stop_early("no recovery", f"the share group has not caught up after {CATCH_UP_SECONDS} s")
        self._is_finished = True
        for process in world.processes:
            process.close(CLOSE_MS)

    def _enqueue(self, random, kinds, used_deliveries):
        """Append the jobs in one batch per partition, as if earlier workers had used some of their deliveries."""
        partitions = list(self._state.topics.get(TOPIC, ()))
        chosen = [random.choice(partitions) for _ in kinds if partitions]
        for partition in sorted(set(chosen)):
            partition_kinds = [kind for kind, each in zip(kinds, chosen) if each == partition]
            jobs = [
                Job(number, kind, self._world.now()) for number, kind in enumerate(partition_kinds, len(self._run.jobs))
            ]
            self._run.jobs += jobs
            values = [b"%d%s" % (job.id, b" undecodable" * (job.kind == UNDECODABLE)) for job in jobs]
            window = share_group(self._state, GROUP, create=True).window((TOPIC, partition))
            for offset, job in enumerate(jobs, self._world.cluster.append(TOPIC, partition, values)):
                window.delivery_counts[offset] = used_deliveries
                job.partition = self._state.topic_id(TOPIC), partition
                self.observer.jobs[job.partition, offset] = job
                self._history.log("feed", f"{job} is {job.kind}, at {TOPIC}[{partition}] offset {offset}")

    def _has_caught_up(self):
        """Whether the broker has no job left, and no worker is still busy with one whose lock it has lost."""
        if any(window.lag for window in self._state.groups[GROUP].partitions.values()):
            return False
        consumers = [each.consumer for each in self._applications if each.consumer and not each.consumer.closing]
        statuses = filter(None, [each.health().get("processing") for each in consumers])
        return not any(each[name] for each in statuses for name in ("running", "waiting", "retrying"))

    def _record_results(self):
        deletions = [each.start for each in self._history.conditions if each.kind == STATE_LOST]
        for job in self._run.jobs:
            if job.partition[0] != self._state.topic_id(TOPIC):
                job.deleted_at = min(each for each in deletions if each >= job.enqueued_at)
        closed_at = {each.subject: each.start for each in self._history.conditions if each.kind == CLOSING}
        for process, worker in self.observer.workers.items():
            worker.stopped_at = min(worker.cancelled_at, closed_at[worker.name])
            worker.close_timeout_ms = process.stopping.result()
            if process.has_crashed and worker.pill is None:
                worker.crashed_at = closed_at[worker.name]
        for each in self._applications:
            if each.consumer is not None:
                counts = each.consumer.metrics()["acknowledgements"]
                each.worker.failed_count = counts["failed"]
                each.worker.finished_count = counts["accepted"] + counts["rejected"]
        for delivery in self._run.deliveries():
            self.observer.inspect_lock(delivery)

    # Workers

    async def _supervise(self, name, kind, delay):
        async def work(process):
            if not self._is_finished:
                self._applications.append(kind(self, process))
                await self._applications[-1].run()

        await self._world.sleep(delay)
        await supervise(self._world, name, work)

    async def _outages(self):
        random = self._world.random("outages")
        while not self._world.have_faults_ended:
            await self._world.sleep(duration(random) / 4)
            self.is_outage = True
            with self._history.during(OUTAGE, None):
                await fault_period(self._world, random, "downstream outage")
            self.is_outage = False
