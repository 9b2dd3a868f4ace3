"""Consumers of every kind that change their subscriptions at any moment and during any fault."""

import asyncio
import contextlib
import re

import kiel
from kiel.coordination.members import broker_member
from kiel.web import health
from tests.simulation import situations
from tests.simulation.checks.exemptions import faults_during
from tests.simulation.checks.subscriptions import ACQUIRED, DELIVERED, HANDLED, RESTARTED, STEP, Step
from tests.simulation.faults import moments
from tests.simulation.process import MAX_ITERATIONS, CallCancelled
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads import grouped_members, groups
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer

TOPICS = ("a", "b", "c")
MAX_WAIT_MS = 500

BATCH_REMOVED = situations.declare("a topic was removed while its batch was unacknowledged")
CHANGED_IN_REBALANCE = situations.declare("a subscription changed during a rebalance")
CALL_ENDED = situations.declare("a topic was removed during a call that named it")
REMOVED_BY_HANDLER = situations.declare("a handler removed its own topic")
situations.logged("a static member returned to an outdated assignment", "the static assignment is for other topics")


async def run(world):
    RequestTrace(world, groups.GROUP).start()
    random = world.random("subscriptions")
    kinds = ["single", "dynamic", "dynamic", "static", "static", "zookeeper"]
    kind = random.choice(kinds + ["share"] * 2 * (world.settings.kafka == "4"))
    uses_process = kind != "single" and random.random() < 0.4
    world.history.log("workload", f"{kind} consumers with {'process()' if uses_process else 'consume_records()'}")
    handled = {}

    def has_caught_up():
        return all(handled.get(tp, 0) == world.cluster.state.log(*tp).end for tp in world.cluster.partitions())

    async def main(name, finished, process):
        await Application(process, kind, uses_process, handled).run(name, finished)

    faults = grouped_members.ZooKeeperFaults(world, None)
    with contextlib.ExitStack() as stack:
        if kind == "zookeeper":
            server = ZooKeeperServer(world.network)
            stack.enter_context(simulated_kazoo(server, world.network, faults.add_client))
            stack.enter_context(grouped_members.simulated_member_names(world))
            stack.callback(server.stop)
        elif kind == "share":
            world.cluster.state.features["share.version"] = 1
            configs = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "10"}
            world.cluster.state.group_configs[groups.GROUP] = configs
        counts = [1] if kind == "single" else [1, 2, 3]
        await groups.run_members(world, groups.feed(world, TOPICS), main, has_caught_up, counts)
        await grouped_members.wait_for_kazoo(world, faults.clients)


class Application:
    """`handled` is {(topic, partition): the offset after the last handled record} of all processes."""

    def __init__(self, process, kind, uses_process, handled):
        self._process = process
        self._world = process.world
        self._random = process.random
        self._kind = kind
        self._uses_process = uses_process
        self._handled = handled
        self._consumer = None
        self._is_single = kind == "single"
        self._topics = set()
        self._call = None
        self._named_topic = None
        self._batch = []

    async def run(self, name, finished):
        self._topics = set(TOPICS if self._world.have_faults_ended else self._random.sample(TOPICS, 2))
        self._consumer = await self._connect(name)
        if self._is_single:
            self._restart(TOPICS)
            await self._subscribe(self._topics)
        changing = asyncio.ensure_future(self._keep_changing())
        try:
            if self._uses_process:
                await self._run_process(finished)
            while not finished.is_set():
                await self._consume()
            await self._check_same_topics()
        finally:
            changing.cancel()
            await asyncio.wait([changing])

    def _connect(self, name):
        process = self._process
        topics = sorted(self._topics)
        settings = dict(deserializer=bytes, max_wait_time=MAX_WAIT_MS)
        if self._is_single:
            return process.connect(kiel.SingleConsumer, **settings)
        if self._kind == "share":
            return process.connect(kiel.ShareConsumer, groups.GROUP, topics, **settings)
        if self._kind == "zookeeper":
            return grouped_members.connect(process, topics, **settings)
        instance = name if self._kind == "static" else None
        return groups.connect_consumer(process, topics, group_instance_id=instance, **settings)

    def _note(self, *fields):
        if not self._process.has_crashed:
            self._world.history.mark(STEP, Step(fields[0], self._process.name, *fields[1:]))

    def _restart(self, topics):
        for tp in (tp for tp in self._world.cluster.partitions() if tp[0] in topics and not self._process.has_crashed):
            self._note(RESTARTED, tp)
            self._handled.pop(tp, None)

    def _note_delivered(self, record):
        self._process.log(f"receives {record.topic}[{record.partition}] offset {record.offset}")
        kind = ACQUIRED if self._kind == "share" else DELIVERED
        self._note(kind, (record.topic, record.partition), record.offset, record.topic in self._topics)

    def _note_handled(self, record):
        tp = record.topic, record.partition
        self._note(HANDLED, tp, record.offset)
        if not self._process.has_crashed:
            self._handled[tp] = max(self._handled.get(tp, 0), record.offset + 1)

    async def _run_process(self, finished):
        options = {} if self._kind == "share" else {"ordering": "partition"}
        running = self._consumer.process(self._handle, on_failure="raise", max_attempts=1, **options)
        waiting = asyncio.ensure_future(finished.wait())
        await asyncio.wait([running, waiting], return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        if not running.done():
            await self._check_same_topics()
            await self._consumer.close()
        await running
        if not finished.is_set():
            raise kiel.ClosedError("process() has ended")

    async def _handle(self, record):
        self._note_delivered(record)
        if self._random.random() < 0.2 and not self._consumer.closing:
            await self._change()
            if record.topic not in self._topics:
                self._world.history.reach(REMOVED_BY_HANDLER)
        await groups.work(self._process)
        self._note_handled(record)

    async def _consume(self):
        can_name = self._kind != "share" and self._topics and not self._world.have_faults_ended
        self._named_topic = self._random.choice([None, None, min(self._topics)]) if can_name else None
        try:
            max_records = self._random.choice([1, 3, None])
            self._call = self._consumer.consume_records(self._named_topic, max_records=max_records)
            self._batch = await self._process.call(self._call)
        except (kiel.KielError, CallCancelled) as error:
            self._process.log_or_raise(error)
            return await asyncio.sleep(groups.RETRY_SECONDS)
        finally:
            self._call = None
        for record in self._batch:
            self._note_delivered(record)
        if self._batch and self._random.random() < 0.3:
            await self._change()
        await groups.work(self._process)
        self._consumer.check_usable()
        for record in self._batch:
            self._note_handled(record)
        self._batch = []
        self._consumer.acknowledge()

    async def _unsubscribe_while_joining(self):
        def is_join(connection, api):
            return (api == "join_group" and connection.socket.process is self._process) or None

        if await moments.first(self._world, self._world.network.on_request, is_join):
            await self._subscribe([])

    async def _keep_changing(self):
        try:
            if self._kind == "dynamic" and self._random.random() < 0.5:
                await self._unsubscribe_while_joining()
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
        if consumer.closing:
            raise kiel.ClosedError("the consumer is closing")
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
        if self._call is not None and self._named_topic in removed:
            self._world.history.reach(CALL_ENDED)
            # After a freeze, a call that has taken records first waits for the member to read its sockets.
            iterations = MAX_ITERATIONS + broker_member.MOST_ITERATIONS
            asyncio.get_running_loop().call_soon(self._check_call_ends, self._call, iterations)
        if not topics:
            return await self._unsubscribe()
        as_pattern = self._kind != "share" and self._random.random() < 0.3
        chosen = re.compile("[%s]$" % "".join(sorted(topics))) if as_pattern else sorted(topics)
        subscribing = consumer.subscribe(chosen, **{"start": consumer.BEGINNING} if self._is_single else {})
        if not (set(consumer.subscribed) <= self._topics if as_pattern else consumer.subscribed == chosen):
            self._world.history.violate("wrong subscription", f"{self._process.name} has {consumer.subscribed}")
        await subscribing

    def _check_call_ends(self, call, iterations):
        if iterations and not call.done():
            asyncio.get_running_loop().call_soon(self._check_call_ends, call, iterations - 1)
        elif not call.done():
            self._world.history.violate("call for a removed topic continues", self._process.name)

    async def _unsubscribe(self):
        consumer = self._consumer
        await consumer.unsubscribe()
        history = self._world.history
        is_busy = self._topics or self._uses_process or consumer.closing or (self._call and self._named_topic)
        if not (is_busy or faults_during(history, 0, self._world.now())):
            if consumer.allocation or health.problems(consumer):
                text = f"{self._process.name} has {consumer.allocation} and {health.problems(consumer)}"
                history.violate("unsubscribed consumer is not idle", text)

    async def _check_same_topics(self):
        """Subscribing to the same topics sends no request, so the member stays as it is."""
        consumer = self._consumer
        if not (self._is_single or consumer.closing) and consumer.subscribed == list(TOPICS):
            before = consumer.health()["state"]
            await consumer.subscribe(list(reversed(TOPICS)))
            if before == "stable" != consumer.health()["state"]:
                self._world.history.violate("needless rebalance", self._process.name)
