"""An operator pauses a busy consumer group, resets it and resumes it, while members start, stop and expire."""

import asyncio
import contextlib
import functools

from tornado import gen

import kiel
from kiel.coordination.standalone import allocator_member
from kiel.testing.framing import pause_markers
from tests.simulation import situations
from tests.simulation.checks.pauses import ABANDONED_COMMIT, GROUP_PAUSED, HANDLED, HANDLING, REPLAYING, Handled, Replay
from tests.simulation.cluster import BOOTSTRAP
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import record_id
from tests.simulation.process import Process, supervise
from tests.simulation.workloads import grouped_members, groups
from tests.simulation.workloads.groups import GROUP, INPUT
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer
from tests.support.own_group import OwnGroupConsumer

TOPICS = (INPUT,)
# Under other faults, a commit that its sender has given up on can arrive after the reset.
FAULTS = ("close", "crash", "freeze", "coordinator_move", "leader_move")
ROUNDS = 2
RECORDS_PER_ROUND = 5
# Shorter than any request_timeout_ms
SLOW_FETCH_SECONDS = 0.3
# Longer than an ordinary batch takes
DRAIN_SECONDS = 6
# How long a slow call outlasts the drain. That is enough to outlast a rebalance, and a second drain after it.
OVERRUN_SECONDS = (10, 13)

# The kinds of group
GROUPED = "GroupedConsumer"
SUBCLASS = "BaseConsumer subclass"
MANAGED = "ManagedConsumer"
KINDS = GROUPED, SUBCLASS, MANAGED

OUTLASTED = {kind: situations.declare(f"a {kind}'s handler outlasted the drain before a pause") for kind in KINDS}
REBALANCED = situations.declare("a slow handler's group rebalanced before a pause")
RESTARTED = situations.declare("a member restarted during a pause")
EXPIRED = situations.declare("a member's ZooKeeper session expired during a pause")
RECOMMITTED = situations.declare("a paused member recommitted the group's offsets")


async def run(world):
    server = ZooKeeperServer(world.network)
    faults = grouped_members.ZooKeeperFaults(world, server)
    kind = _choose_kind(world)
    handlers = Handlers(world, kind)
    styles = [_poll, _loop] if kind == SUBCLASS else [_poll, _loop, _process, _process_uncancellably]
    style = world.random("style").choice(styles)

    async def member(name, finished, process):
        consumer = await _connect(kind, process)
        running = asyncio.ensure_future(style(consumer, functools.partial(handlers.handle, process)))
        waiting = asyncio.ensure_future(finished.wait())
        await asyncio.wait([waiting, process.stopping, running], return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        await consumer.close()
        await running

    added = []
    operated = asyncio.Event()

    def add_member():
        name = f"added{len(added)}"
        added.append(asyncio.ensure_future(supervise(world, name, functools.partial(member, name, operated))))

    async def operate():
        # It is not among the processes that faults hit, because the checks need to know what it has done.
        process = Process(world, "operator")
        await process.run(asyncio.ensure_future, Operator(process, server, handlers, add_member).run())
        operated.set()
        await asyncio.gather(*added)

    with contextlib.ExitStack() as stack:
        stack.enter_context(simulated_kazoo(server, world.network, faults.add_client))
        stack.enter_context(grouped_members.simulated_member_names(world))
        stack.enter_context(overridden(allocator_member, "DRAIN_SECONDS", DRAIN_SECONDS))
        stack.enter_context(registered(world.cluster.on_request, functools.partial(_note_abandoned_commit, world)))
        stack.callback(server.stop)
        await groups.run_members(world, operate(), member, lambda: True)
        await handlers.until_idle()
        await grouped_members.wait_for_kazoo(world, faults.clients)


def _choose_kind(world):
    """Before Kafka 4, the subclass commits to the brokers' ZooKeeper, which is not simulated."""
    by_release = {"4": [GROUPED, SUBCLASS, SUBCLASS, MANAGED], "3.9": [GROUPED, MANAGED, MANAGED]}
    return world.random("kind").choice(by_release.get(world.settings.kafka, [GROUPED]))


async def _connect(kind, process):
    world = process.world
    allocator = world.random("allocator").choice([kiel.naive_allocator, kiel.steady_allocator, *[_newest_gets_all] * 2])
    if kind == SUBCLASS:
        session_ms = world.settings.consumer["session_timeout_ms"]
        arguments = GROUP, grouped_members.ZK_HOSTS, session_ms
        consumer = process.create(OwnGroupConsumer, *arguments, deserializer=record_id)
        consumer.allocator.allocator_fn = allocator
        await process.call(consumer.connect())
        return consumer
    settings = dict(deserializer=record_id, rebalance_drain_ms=1000 * DRAIN_SECONDS)
    if kind == MANAGED:
        # Manual: "``pause`` cannot wait for a member that has closed, lost its session or
        # exceeded ``max_poll_interval_ms``".
        settings.update(max_poll_interval_ms=60000, offset_refresh_ms=5000)
        return await groups.connect_consumer(process, TOPICS, **settings)
    return await grouped_members.connect(process, TOPICS, allocator_fn=allocator, offset_refresh_ms=1000, **settings)


def _newest_gets_all(members, partitions):
    """After a rebalance, no owner znode shows that the slow handler's member is still working."""
    newest = max(members, key=lambda name: int(name.rpartition(":")[2].partition("-")[0]))
    return {member: {} for member in members} | kiel.naive_allocator([newest], partitions)


class Handlers:
    """The application's handler in every member. A call is short, unless the operator has asked for a slow one."""

    def __init__(self, world, kind):
        self._history = world.history
        self._kind = kind
        self._running = 0
        self._slow_call_began = None

    async def handle(self, process, number):
        call = Handled(process.name, number)
        seconds = process.random.expovariate(20)
        if self._slow_call_began is not None and not self._slow_call_began.done():
            self._slow_call_began.set_result(None)
            seconds = DRAIN_SECONDS + process.random.uniform(*OVERRUN_SECONDS)
            process.log(f"the handler takes {seconds:.1f} s for r{number}")
        self._running += 1
        try:
            with self._history.during(HANDLING, call):
                await asyncio.sleep(seconds)
        finally:
            self._running -= 1
        if not process.has_crashed:
            self._history.mark(HANDLED, call)

    async def begin_slow_call(self):
        """Make the next call outlast the drain, and return whether one has begun."""
        began = asyncio.get_running_loop().create_future()
        self._slow_call_began = began
        await asyncio.wait([began], timeout=DRAIN_SECONDS)
        self._slow_call_began = None
        if began.done():
            self._history.reach(OUTLASTED[self._kind])
        return began.done()

    async def until_idle(self):
        while self._running:
            await asyncio.sleep(0.2)


def _note_abandoned_commit(world, channel, call):
    if call.api == "offset_commit" and not channel.connection.is_open:
        world.history.mark(ABANDONED_COMMIT, channel.connection.socket.process.name)


async def _poll(consumer, handle):
    while not consumer.closing:
        # Like kiel 0.9's GroupedConsumer, the subclass raises NoOffsetsError while it has no partitions.
        with contextlib.suppress(kiel.ClosedError, kiel.NoOffsetsError):
            for number in await consumer.consume(INPUT):
                await handle(number)


async def _loop(consumer, handle):
    await kiel.consume_until_closed(consumer, INPUT, handle)


async def _process(consumer, handle):
    async def handle_record(record):
        await handle(record.value)

    await consumer.process(handle_record, on_failure="raise")


async def _process_uncancellably(consumer, handle):
    @gen.coroutine
    def handle_record(record):
        yield handle(record.value)

    await consumer.process(handle_record, on_failure="raise")


class Operator:
    def __init__(self, process, server, handlers, add_member):
        self._handlers = handlers
        self._add_member = add_member
        self._process = process
        self._world = process.world
        self._history = process.world.history
        self._random = process.random
        self._server = server
        self._partitions = range(self._world.settings.topics[INPUT])
        self._records = []
        self._fetched = None

    async def run(self):
        admin = kiel.Admin(BOOTSTRAP, grouped_members.ZK_HOSTS, **self._world.settings.client)
        await self._retry(admin.connect)
        for number in range(ROUNDS):
            is_last = number == ROUNDS - 1
            if is_last:
                # A fault would usually stop the slow handler's process, which the checks then exempt.
                await asyncio.sleep(max(0, self._world.faults_end_at - self._world.now()))
            self._feed()
            if (is_last or self._random.random() < 0.3) and await self._handlers.begin_slow_call():
                await self._maybe_rebalance()
            await asyncio.sleep(self._random.choice([0.1, 0.3, 2]) * self._random.random())
            await self._retry(admin.pause_group, GROUP)
            with self._history.during(GROUP_PAUSED, GROUP), registered(self._world.cluster.on_request, self._observe):
                self._feed()
                await self._disturb()
                replay = await self._reset(admin)
                await self._disturb()
            with self._history.during(REPLAYING, replay):
                await self._retry(admin.resume_group, GROUP)
                await self._catch_up()
        await admin.close()

    async def _retry(self, call, *arguments):
        while True:
            try:
                await call(*arguments)
            except kiel.KielError as error:
                self._process.log(f"{call.__name__}() raised {error!r}")
                await asyncio.sleep(groups.RETRY_SECONDS)
            else:
                self._process.log(f"{call.__name__}{arguments!r} returned")
                return

    def _feed(self):
        for partition in self._partitions:
            self._records += self._world.cluster.feed(INPUT, partition, RECORDS_PER_ROUND)

    async def _maybe_rebalance(self):
        """A new member takes partitions from the slow handler, which then runs without them."""
        if self._random.random() < 0.5:
            self._history.reach(REBALANCED)
            self._add_member()
            await asyncio.sleep(DRAIN_SECONDS + self._random.random())

    def _end(self, partition):
        return self._world.cluster.state.log(INPUT, partition).end

    async def _reset(self, admin):
        """The new offsets precede the end, so the group's next commits show that it has caught up."""
        offsets = {partition: self._random.randrange(self._end(partition)) for partition in self._partitions}
        # Most resets begin during a recommit.
        self._fetched = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._fetched], timeout=self._random.choice([0, 1, 1, 1]))
        await self._retry(admin.set_offsets, GROUP, {INPUT: offsets})
        due = [each for each in self._records if each.offset >= offsets[each.partition]]
        return Replay(due, [each for each in self._records if each.offset < offsets[each.partition]])

    async def _disturb(self):
        for _ in range(self._random.randrange(3)):
            await asyncio.sleep(self._random.expovariate(2))
            running = [each for each in self._world.processes if not (each.stopping.done() or each.is_frozen)]
            if not running:
                continue
            process = self._random.choice(running)
            session = next((each for each in self._server.sessions.values() if each.process is process), None)
            if session is None or self._random.random() < 0.5:
                self._history.reach(RESTARTED)
                process.run(process.close, 10000)
            elif not self._server.owns_below(process, f"/kiel/groups/{GROUP}/paused/"):
                # A real expiry takes longer than the commit that this lock protects.
                self._history.reach(EXPIRED)
                self._process.log(f"the session of {process.name} expires")
                self._server.expire(session)

    def _observe(self, channel, call):
        """Delay the offset fetch of a member's recommit, so that a reset could fit between its fetch and its commit."""
        if channel.connection.socket.process is self._process or pause_markers(call):
            return
        if call.api == "offset_fetch":
            channel.connection.responses.hold(self._world.now() + SLOW_FETCH_SECONDS)
            if self._fetched is not None and not self._fetched.done():
                self._fetched.set_result(None)
        elif call.api == "offset_commit":
            self._history.reach(RECOMMITTED)

    async def _catch_up(self):
        deadline = max(self._world.now(), self._world.faults_end_at) + groups.CATCH_UP_SECONDS
        is_at_end = functools.partial(_is_at_end, self._world)
        while not all(map(is_at_end, self._partitions)) and self._world.now() < deadline:
            await asyncio.sleep(0.2)


def _is_at_end(world, partition):
    state = world.cluster.state
    return state.group(GROUP, create=False).offsets[INPUT, partition][0] == state.log(INPUT, partition).end
