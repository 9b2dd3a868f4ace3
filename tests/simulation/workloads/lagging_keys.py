"""A few keys are slow, failing or recovering, with backlogs that exceed the buffer, while members come and go."""

import asyncio

from kiel.handlers.tracker import deferred_keys
from tests.simulation.faults.scope import overridden
from tests.simulation.history import LAGGING, SUCCEEDED
from tests.simulation.workloads.processing import CATCH_UP_SECONDS, Service
from tests.simulation.workloads.processing_handlers import DependencyDown, Handlers

FAULTS = ("close", "crash", "freeze", "coordinator_move", "leader_move", "member_removal", "lost_responses", "restart")
SLOW_SECONDS = 8
BURST_RECORDS = 90
# The other keys get this long, which is too short for a slow key to finish its backlog.
PATIENCE_SECONDS = 45


async def run(world):
    with overridden(deferred_keys, "TURN_RECORDS", world.random("turns").choice([5, 30, 10000])):
        await LaggingService(world).run()


class LaggingHandlers(Handlers):
    """The calls for the ``slow`` keys take long, and those for the ``failing`` keys raise an outage error."""

    def __init__(self, world):
        super().__init__(world, crashes=0)
        self.slow = set()
        self.failing = set()

    async def _work(self, member, jobs):
        (job,) = jobs
        if job.key in self.failing:
            raise DependencyDown("the tenant is down")
        if job.key in self.slow:
            await asyncio.sleep(SLOW_SECONDS)


class LaggingService(Service):
    SMALL_BUFFER_SHARE = 1

    def __init__(self, world):
        super().__init__(world)
        self._handlers = LaggingHandlers(world)
        self._is_transactional = False
        self._outage_errors = (DependencyDown,)
        self._consumer_settings["max_poll_interval_ms"] = 60000
        self._lagging = [b"lagging %d" % each for each in range(self._random.randint(1, 3))]
        self._retry_later_ms = self._random.choice([(), (), (700,)])

    def _work(self):
        delays = [0, self._random.uniform(0, self._world.faults_end_at)][: self._random.randint(1, 2)]
        members = (self._run_member(f"member{number}", each) for number, each in enumerate(delays))
        return [self._feed(), self._repeat(self._deploy), self._repeat(self._pause), *members]

    def _choose_options(self, name, pick):
        options = dict(ordering="key", concurrency=pick([10, 100]), batch_size=None, max_records_per_second=None)
        options.update(retry_later_ms=self._retry_later_ms, backoff_ms=500, backoff_max_ms=2000)
        return dict(super()._choose_options(name, pick), **options, circuit_breaker_threshold=20)

    def _burst(self):
        for _ in range(BURST_RECORDS):
            self._append(self._random.choice(self._random.choice([self._lagging, self._lagging, self._keys])))

    async def _until_others_are_handled(self):
        history = self._history
        others = {job.id for job in history.jobs.values() if job.key not in self._lagging}
        for _ in range(PATIENCE_SECONDS):
            await asyncio.sleep(1)
            if not others.difference(*(call.record_ids for call in history.calls if call.outcome == SUCCEEDED)):
                return

    async def _feed(self):
        handlers = self._handlers
        for key in self._lagging:
            self._random.choice([handlers.slow, handlers.slow, handlers.failing]).add(key)
        with self._history.during(LAGGING, set(self._lagging)):
            for _ in range(3):
                self._burst()
                await self._world.sleep(self._world.faults_end_at / 3)
            await self._world.recovery()
            await self._until_others_are_handled()
            if self._random.random() < 0.5:
                handlers.slow |= handlers.failing
                handlers.failing.clear()
            # No fault excuses a repeat after this deploy.
            for process in self._world.processes:
                process.close(10000)
            self._burst()
            await self._until_others_are_handled()
        handlers.slow.clear()
        handlers.failing.clear()
        await self._catch_up(CATCH_UP_SECONDS)
        self._finished.set()
