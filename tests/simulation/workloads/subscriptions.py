"""Group members, or a SingleConsumer, that change their subscriptions at any moment and during any fault."""

import asyncio
import re

import kiel
from kiel.web import health
from tests.simulation import situations
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.checks.subscriptions import DELIVERED, HANDLED, RESTARTED, STEP, Step
from tests.simulation.process import CallCancelled
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads import groups

TOPICS = ("a", "b", "c")

BATCH_REMOVED = situations.declare("a topic was removed while its batch was unacknowledged")
CHANGED_IN_REBALANCE = situations.declare("a subscription changed during a rebalance")
situations.logged("a static member returned to an outdated assignment", "the static assignment is for other topics")


async def run(world):
    RequestTrace(world, groups.GROUP).start()
    random = world.random("subscriptions")
    kind = random.choice(["single", "dynamic", "dynamic", "static", "static"])
    handled = {}

    def has_caught_up():
        return all(handled.get(tp, 0) == world.cluster.state.log(*tp).end for tp in world.cluster.partitions())

    async def main(name, finished, process):
        await Application(process, handled).run(kind, name, finished)

    await groups.run_members(
        world, groups.feed(world, TOPICS), main, has_caught_up, [1] if kind == "single" else [1, 2, 3]
    )


class Application:
    """`handled` is {(topic, partition): the offset after the last handled record} of all processes."""

    def __init__(self, process, handled):
        self._process = process
        self._world = process.world
        self._random = process.random
        self._handled = handled
        self._consumer = None
        self._is_single = False
        self._topics = set()
        self._call = None
        self._batch = []

    async def run(self, kind, name, finished):
        process = self._process
        self._is_single = kind == "single"
        self._topics = set(TOPICS if self._world.have_faults_ended else self._random.sample(TOPICS, 2))
        if self._is_single:
            self._restart(TOPICS)
            self._consumer = await process.connect(kiel.SingleConsumer, deserializer=bytes, max_wait_time=500)
            await self._subscribe(self._topics)
        else:
            instance = name if kind == "static" else None
            settings = dict(group_instance_id=instance, max_wait_time=500, auto_offset_reset="earliest")
            self._consumer = await groups.connect_consumer(process, sorted(self._topics), **settings)
        changing = asyncio.ensure_future(self._keep_changing())
        try:
            while not finished.is_set():
                await self._consume()
            await self._check_same_topics()
        finally:
            changing.cancel()
            await asyncio.wait([changing])

    def _note(self, *fields):
        if not self._process.has_crashed:
            self._world.history.mark(STEP, Step(fields[0], self._process.name, *fields[1:]))

    def _restart(self, topics):
        for tp in (tp for tp in self._world.cluster.partitions() if tp[0] in topics and not self._process.has_crashed):
            self._note(RESTARTED, tp)
            self._handled.pop(tp, None)

    async def _consume(self):
        try:
            self._call = self._consumer.consume_records(max_records=self._random.choice([1, 3, None]))
            self._batch = await self._process.call(self._call)
        except (kiel.KielError, CallCancelled) as error:
            self._process.log_or_raise(error)
            return await asyncio.sleep(groups.RETRY_SECONDS)
        finally:
            self._call = None
        for record in self._batch:
            self._process.log(f"receives {record.topic}[{record.partition}] offset {record.offset}")
            self._note(DELIVERED, (record.topic, record.partition), record.offset, record.topic in self._topics)
        if self._batch and self._random.random() < 0.3:
            await self._change()
        await groups.work(self._process)
        self._consumer.check_usable()
        for record in self._batch:
            self._note(HANDLED, (record.topic, record.partition), record.offset)
            if not self._process.has_crashed:
                tp = record.topic, record.partition
                self._handled[tp] = max(self._handled.get(tp, 0), record.offset + 1)
        self._batch = []
        self._consumer.acknowledge()

    async def _keep_changing(self):
        try:
            while not self._world.have_faults_ended:
                await self._world.sleep(self._random.choice([0.0001, 0.05, 1, 3]) * self._random.random())
                # A call that has completed has delivered its records, although the application has not resumed yet.
                while self._call is not None and self._call.done():
                    await asyncio.sleep(0)
                await self._change()
            await self._subscribe(TOPICS)
        except kiel.ClosedError:
            self._process.log("cannot change its subscription, because it is closing")

    async def _change(self):
        if not self._world.have_faults_ended:
            await self._subscribe(self._random.sample(TOPICS, self._random.choice([0, 1, 1, 2, 2, 3])))

    async def _subscribe(self, topics):
        consumer = self._consumer
        consumer.check_usable()
        self._process.log(f"subscribes to {sorted(topics)}")
        removed = self._topics.difference(topics)
        self._topics = set(topics)
        if any(record.topic in removed for record in self._batch):
            self._world.history.reach(BATCH_REMOVED)
            self._batch = []
        if self._is_single:
            self._restart(removed)
        elif consumer.health()["state"] in ("joining", "syncing", "revoking", "reconciling"):
            self._world.history.reach(CHANGED_IN_REBALANCE)
        if not topics:
            return await self._unsubscribe()
        as_pattern = self._random.random() < 0.3
        chosen = re.compile("[%s]$" % "".join(sorted(topics))) if as_pattern else sorted(topics)
        subscribing = consumer.subscribe(chosen, **{"start": consumer.BEGINNING} if self._is_single else {})
        if not (set(consumer.subscribed) <= self._topics if as_pattern else consumer.subscribed == chosen):
            self._world.history.violate("wrong subscription", f"{self._process.name} has {consumer.subscribed}")
        await subscribing

    async def _unsubscribe(self):
        consumer = self._consumer
        await consumer.unsubscribe()
        history = self._world.history
        if not (self._topics or consumer.closing or faults_during(history, 0, self._world.now())):
            if consumer.allocation or health.problems(consumer):
                history.violate("unsubscribed consumer is not idle", self._process.name)

    async def _check_same_topics(self):
        """Subscribing to the same topics sends no request, so the member stays as it is."""
        consumer = self._consumer
        if not self._is_single and consumer.subscribed == list(TOPICS):
            before = consumer.health()["state"]
            await consumer.subscribe(list(reversed(TOPICS)))
            if before == "stable" != consumer.health()["state"]:
                self._world.history.violate("needless rebalance", self._process.name)
