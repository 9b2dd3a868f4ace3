"""The members of ``group_members`` as GroupedConsumers, under ZooKeeper's faults and with each kind of allocator."""

import asyncio
import collections
import contextlib
import functools
import inspect
import itertools
import json
import math
import types

from kazoo.protocol.states import EventType

import kiel
from kiel.clients import consumer as consumer_module
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation import consumer_events as events
from tests.simulation import situations
from tests.simulation.checks.sessions import DISCONNECTED, JOINED, LEFT, UNCONFIRMED
from tests.simulation.checks.znodes import RESTORED, SESSION_REVIVED, ZNODE_DELETED, Deletion
from tests.simulation.faults import moments
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import CLOSE_EXPIRED, CLOSING, DISTURBED, FAULT, Condition
from tests.simulation.virtual_loop import current_process
from tests.simulation.workloads import group_members, groups
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer

# This address exists only in the simulation.
ZK_HOSTS = "192.0.2.200:2181"
OWNERS = f"/kiel/groups/{groups.GROUP}/owners/"
MEMBERS = f"/kiel/groups/{groups.GROUP}/members/"
MANAGED_ONLY = inspect.signature(kiel.ManagedConsumer).parameters.keys()
MANAGED_ONLY -= inspect.signature(kiel.GroupedConsumer).parameters.keys()
# After ZooKeeper is reachable again, a member needs this long to reconnect and confirm its session.
RECONNECT_SECONDS = 3

# A period in which a member held an owner znode. `has_expired` means that it ended with the session's expiry.
Tenure = collections.namedtuple("Tenure", "start end has_expired")

situations.logged("a ZooKeeper session expired with partitions", "the ZooKeeper session expired")
situations.logged("a ZooKeeper session survived a silence", "is responding again and the session has survived")
situations.logged("a member replaced a session that ZooKeeper had lost", "no longer has this member's session")
REVIVED = situations.declare("a restored ZooKeeper had an owner znode that a running member had released")
situations.logged("a custom allocator_fn failed", "AllocationError")
situations.logged("a member followed an allocator that disagrees with its own", "allocator disagrees with that of")


@situations.observed("a member had offsets to commit when its ZooKeeper session timed out")
def _has_uncommitted_offsets_at_timeout(history):
    kinds = events.ACKNOWLEDGED, events.STORED, events.SAVED
    for period in history.conditions:
        if period.kind == UNCONFIRMED:
            earlier = [each for each in history.consumer_events if each.time < period.start and each.kind in kinds]
            if (
                events.ACKNOWLEDGED
                in {each.tp: each.kind for each in earlier if each.process == period.subject}.values()
            ):
                return True
    return False


async def run(world):
    settings = world.settings
    if settings.consumer["session_timeout_ms"] > 500 * settings.fault_seconds and not settings.is_mild:
        # Otherwise few outages would outlast a session.
        settings.consumer["session_timeout_ms"] = world.random("session").randint(3500, 5000)
    server = ZooKeeperServer(world.network)
    faults = ZooKeeperFaults(world, server)
    ownership = Ownership(world, server)
    if not faults.has_slow_links:
        # Leaving takes several round trips, for which the check allows a fixed time.
        server.on_change.append(functools.partial(_note_membership, world))
    member_class = functools.partial(GroupedMember, allocators=_choose_allocators(world))
    with contextlib.ExitStack() as stack:
        stack.enter_context(simulated_kazoo(server, world.network, faults.add_client))
        stack.enter_context(registered(world.network.on_request, ownership.observe_request))
        stack.enter_context(simulated_member_names(world))
        stack.callback(server.stop)
        stack.callback(_note_unconfirmed_sessions, world, faults.clients)
        await group_members.run_group(world, member_class, ownership.observe_response, lambda _: faults.run())
        await wait_for_kazoo(world, faults.clients)


async def wait_for_kazoo(world, clients):
    """Let the clients that kiel has stopped finish. Any other client's timers count as leaked.

    Manual: "kazoo's threads then end in the background, within the session timeout".
    """
    for client in clients:
        while client.is_stopping and world.now() < client.stopped_at + _session_seconds(world):
            await asyncio.sleep(0.1)


def _session_seconds(world):
    return world.settings.consumer["session_timeout_ms"] / 1000


@contextlib.contextmanager
def simulated_member_names(world):
    """A member's name includes its host and process id, which must not depend on the machine."""
    platform = types.SimpleNamespace(node=lambda: current_process.get().random.choice(["host1", "host2"]))
    os = types.SimpleNamespace(getpid=lambda: len(world.processes))
    with overridden(consumer_module, "platform", platform), overridden(consumer_module, "os", os):
        yield


class GroupedMember(group_members.Member):
    CLIENT = kiel.GroupedConsumer

    def __init__(self, *args, allocators):
        super().__init__(*args)
        self._allocator = next(allocators)

    def loses_idle_offsets(self):
        return True

    def connect(self, topics, kind, **settings):
        topics = self.random.choice([topics, topics, None])
        if not self.habits.stalls:
            settings["max_poll_interval_ms"] = self.random.choice([None, settings["max_poll_interval_ms"]])
        return connect(self.process, topics, kind, allocator_fn=self._allocator, **settings)


def connect(process, topics, kind=kiel.GroupedConsumer, **settings):
    chosen = process.world.settings.consumer
    settings = groups.without_defaults({**chosen, **settings})
    return process.connect(
        kind,
        groups.GROUP,
        ZK_HOSTS,
        topics=topics,
        zk_session_timeout_ms=chosen["session_timeout_ms"],
        **{name: value for name, value in settings.items() if name not in MANAGED_ONLY},
    )


# Allocators


def _by_host(members, partitions):
    """Balance hosts instead of processes, as in the manual."""
    hosts = collections.defaultdict(list)
    for member in members:
        hosts[member.partition("@")[2].rpartition(":")[0]].append(member)
    assignment = {}
    for host, own in kiel.naive_allocator(sorted(hosts), partitions).items():
        names = [f"{topic}:{number}" for topic, numbers in own.items() for number in numbers]
        assignment.update(kiel.naive_allocator(hosts[host], names))
    return assignment


def _one_active_member(members, partitions):
    """Each change of members moves every partition or none. The result omits the standbys."""
    return kiel.naive_allocator([members[len(members) // 2]], partitions)


def _choose_allocators(world):
    """Return an iterator over the allocators of successive members. In some runs they disagree."""
    random = world.random("allocator")

    def faulty(members, partitions):
        """Fail for some numbers of members until the faults end. Members keep their partitions meanwhile."""
        if world.have_faults_ended or len(members) % 2:
            return _by_host(members, partitions)
        if len(partitions) % 2:
            raise LookupError("no weight for this host")
        return {member: _one_active_member([member], partitions)[member] for member in members}

    def shuffling(members, partitions):
        """Like an allocator that uses hash(), but it even disagrees with its own previous result."""
        random.shuffle(members)
        random.shuffle(partitions)
        return kiel.naive_allocator(members, partitions)

    allocators = [random.choice([None, None, kiel.steady_allocator, _by_host, _one_active_member, faulty])]
    if random.random() < 0.4:
        allocators += random.sample([kiel.steady_allocator, _one_active_member, shuffling], 2)
    world.history.log("workload", f"allocator_fn: {[getattr(each, '__name__', None) for each in allocators]}")
    return itertools.cycle(allocators)


# Observation


def _note_membership(world, event_type, path, znode):
    """Manual: "A member that has exceeded max_poll_interval_ms keeps its znode with no topics"."""
    if path.startswith(MEMBERS):
        has_left = event_type == EventType.DELETED or json.loads(znode.data)["topics"] == []
        world.history.mark(LEFT if has_left else JOINED, znode.session.process.name)


def _note_unconfirmed_sessions(world, clients):
    seconds = _session_seconds(world)
    for client in clients:
        if client.is_probe:
            continue
        times = client.response_times
        for previous, following in zip(times, times[1:] + [client.stopped_at]):
            if following - previous > seconds:
                world.history.conditions.append(
                    Condition(UNCONFIRMED, client.process.name, previous + seconds, following)
                )


class Ownership:
    """Notes who holds each owner znode, and the commits that Kafka stores.

    While nobody holds a znode, the partition is granted to ZooKeeper. Its former owner may then neither deliver nor
    commit.
    """

    def __init__(self, world, server):
        self._world = world
        self._nobody = types.SimpleNamespace(world=world, name="zookeeper")
        # {connection: when each of its unanswered commits left the client}
        self._sent_at = collections.defaultdict(collections.deque)
        # {(process, tp): [Tenure]}
        self._tenures = collections.defaultdict(list)
        server.on_change.append(self._observe_znode)
        server.on_expiry.append(self._observe_expiry)
        server.on_delete.append(self._observe_deletion)

    def _observe_znode(self, event_type, path, znode):
        if path.startswith(OWNERS) and znode.session is not None:
            topic, partition = path[len(OWNERS) :].split("/")
            tp = topic, int(partition)
            process = znode.session.process
            tenures = self._tenures[process, tp]
            if event_type == EventType.CREATED:
                tenures.append(Tenure(self._world.now(), math.inf, False))
                process.granted.add(tp)
                events.note(process, events.GRANTED, tp)
            else:
                tenures[-1] = Tenure(tenures[-1].start, self._world.now(), znode.session.has_expired)
                process.granted.discard(tp)
                events.note(self._nobody, events.GRANTED, tp)

    def _observe_deletion(self, session, path, znode):
        self._world.history.mark(ZNODE_DELETED, Deletion(session.process.name, znode.session.process.name, path))

    def _observe_expiry(self, session):
        history = self._world.history
        name = session.process.name
        history.log("zookeeper", f"the session of {name} expires")
        history.mark(DISTURBED, name)

    def observe_request(self, connection, api):
        if api == "offset_commit":
            self._sent_at[connection].append(self._world.now())

    def observe_response(self, channel, call, response):
        if call.api != "offset_commit":
            return
        connection = channel.connection
        process = connection.socket.process
        sent_at = self._sent_at[connection].popleft()
        for topic, results in zip(call.body.topics, response.topics):
            for each, result in zip(topic.partitions, results.partitions):
                tp = results.name, each.partition_index
                if not result.error_code:
                    is_late = self._is_late(connection, tp, each.committed_offset, sent_at)
                    kind = events.STORED_LATE if is_late else events.STORED
                    events.note(process, kind, tp, each.committed_offset, since=sent_at, connection=connection.name)

    def _is_late(self, connection, tp, offset, sent_at):
        """Whether an owner sent the commit, but could not wait for it: its connection, session or time ran out.

        Manual: "A commit that the network delays until its partition has a new owner".
        """
        process = connection.socket.process
        for tenure in self._tenures[process, tp]:
            if tenure.start <= sent_at < tenure.end:
                has_timed_out = self._is_cut_short(process, tenure) or self._is_overdue(process, tp, offset, tenure)
                return tenure.has_expired or not connection.is_open or has_timed_out
        return False

    def _is_overdue(self, process, tp, offset, tenure):
        """Manual: "A moving partition waits up to api_timeout_ms for its last commit"."""
        latest = tenure.end - self._world.settings.client["api_timeout_ms"] / 1000
        return tenure.end < math.inf and any(
            (each.process, each.kind, each.tp, each.offset) == (process.name, events.REQUESTED, tp, offset)
            and tenure.start <= each.time <= latest
            for each in self._world.history.consumer_events
        )

    def _is_cut_short(self, process, tenure):
        """Manual: "close() lets its last commit take at least half of timeout_ms"."""
        starts = {each.kind: each.start for each in self._world.history.conditions if each.subject == process.name}
        return CLOSING in starts and (starts[CLOSING] + starts[CLOSE_EXPIRED]) / 2 <= tenure.end < math.inf


# Faults


class ZooKeeperFaults:
    def __init__(self, world, server):
        self._world = world
        self._server = server
        self._random = world.random("zookeeper")
        self.clients = []
        self.has_slow_links = self._random.random() < 0.5

    def add_client(self, client):
        client.survives_freeze = self._random.random() < 0.5
        self.clients.append(client)
        client.process.stopping.add_done_callback(lambda _: self._disconnect_if_crashed(client))

    def _disconnect_if_crashed(self, client):
        client.cut_count += client.process.has_crashed

    async def run(self):
        chances = {self._reset: 0.5, self._isolate: 0.9, self._restart: 0.3, self._slow_down: int(self.has_slow_links)}
        if self._world.settings.is_mild:
            chances.update({self._isolate: 0, self._restart: 0})
        chosen = [fault for fault, chance in chances.items() if self._random.random() < chance]
        random = self._world.random("restore")
        if self._world.settings.is_mild or random.random() < 0.4:
            await asyncio.gather(*map(self._repeat, chosen))
        else:
            # Only one fault may stop and start the server.
            others = [self._repeat(fault) for fault in chosen if fault != self._restart]
            await asyncio.gather(self._restore(random), *others)

    async def _repeat(self, fault):
        world = self._world
        noted = world.history.consumer_events
        while not world.have_faults_ended:
            await world.sleep(self._random.expovariate(1 / 2))
            if self._random.random() < 0.5:
                await self._ownership_change()
            if self._random.random() < 0.8 and not any(each.kind == events.DELIVERED for each in noted):
                await moments.first(world, world.on_consumer_event, lambda _, each: each.record_id)
            running = [each for each in self.clients if not each.process.stopping.done()]
            running = [each for each in running if each.stopped_at == math.inf and not each.is_probe]
            running = [each for each in running if self._server.owns_below(each.process, OWNERS)] or running
            if running and not world.have_faults_ended:
                await fault(self._random.choice(running))

    async def _ownership_change(self):
        """Wait until a znode changes. The response and the watch events are then in flight."""
        world = self._world
        changed = asyncio.get_running_loop().create_future()
        with registered(self._server.on_change, lambda *_: changed.done() or changed.set_result(None)):
            await asyncio.wait([changed], timeout=max(0, min(3, world.faults_end_at - world.now())))
        await world.sleep(self._random.uniform(0, 4 * world.network.latency))

    async def _outage(self, text):
        """It ends within the session timeout, near it or long after it."""
        self._world.history.log("fault", text)
        seconds = _session_seconds(self._world)
        if self._random.random() < 0.7:
            await self._reject_commits(seconds * self._random.uniform(0.9, 1.2))
            await self._world.sleep(self._random.uniform(0, 2))
        else:
            await self._world.sleep(seconds * self._random.uniform(0.3, 2))
        self._world.history.log("fault", f"over: {text}")

    async def _reject_commits(self, seconds):
        """Kafka recovers first, so that a commit is still waiting for its retry when the session times out."""
        world = self._world
        error = InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS)
        with registered(world.cluster.error_sources, lambda call: error if call.api == "offset_commit" else None):
            with world.history.during(FAULT, "rejected commits"):
                for tp in world.cluster.partitions():
                    world.cluster.feed(*tp, 1, has_keys=True)
                await world.sleep(seconds)

    async def _reset(self, client):
        """A short disconnection changes nothing, except for a close() during it, unless the link is slow too.

        Manual: "On a slow link, confirmations take longer, so even a brief disconnection can stall the member".
        """
        history = self._world.history
        history.log("fault", f"{client.process.name} loses its ZooKeeper connection")
        now = self._world.now()
        history.conditions.append(Condition(DISCONNECTED, client.process.name, now, now + RECONNECT_SECONDS))
        if client.extra_latency:
            history.conditions.append(Condition(DISTURBED, client.process.name, now, now + RECONNECT_SECONDS))
        client.reset()

    async def _slow_down(self, client):
        """Other members then change znodes between this one's requests."""
        seconds = self._random.uniform(0.02, 0.3)
        self._world.history.log("fault", f"{client.process.name} has {seconds:.3f} s more latency to ZooKeeper")
        with overridden(client, "extra_latency", seconds):
            await self._world.sleep(self._random.uniform(1, 5))

    async def _isolate(self, client):
        """The member still reaches Kafka, which would accept its commits."""
        with self._world.history.during(DISTURBED, client.process.name):
            with client.cut_off():
                await self._outage(f"{client.process.name} is cut off from ZooKeeper")
            await self._world.sleep(RECONNECT_SECONDS)

    async def _restart(self, client):
        with self._world.history.during(FAULT, "ZooKeeper outage"):
            self._server.stop()
            stopped_at = self._world.now()
            await self._outage("ZooKeeper is down")
            # Manual: "a member that starts within the session timeout can briefly share a partition".
            if self._world.now() - stopped_at > _session_seconds(self._world) and self._random.random() < 0.7:
                self._world.history.log("fault", "ZooKeeper loses its data")
                self._server.lose_data()
            self._server.start()

    async def _restore(self, random):
        """Roll ZooKeeper back to before a partition moved. The outage may outlast the other faults.

        It exceeds the session timeout.
        Manual: "a member that starts within the session timeout can briefly share a partition".
        """
        world = self._world
        server = self._server
        backup = await self._choose_backup(random)
        with world.history.during(FAULT, "ZooKeeper outage"):
            world.history.log("fault", "ZooKeeper is down")
            server.stop()
            await asyncio.sleep(_session_seconds(world) + random.uniform(0.1, 2))
            has_election = random.random() < 0.8
            world.history.log("fault", f"ZooKeeper is restored {'with' if has_election else 'without'} an election")
            running = {each.process: set(each.process.granted) for each in self._connecting(server.sessions)}
            for client in self._connecting(backup.sessions.keys() - server.sessions.keys()):
                world.history.mark(SESSION_REVIVED, client.process.name)
            server.restore(backup, has_election)
            if has_election and any(process.granted - held for process, held in running.items()):
                world.history.reach(REVIVED)
            server.start()
            for tp in world.cluster.partitions():
                world.cluster.feed(*tp, 1, has_keys=True)
            # A member that has sought beyond the end of the log does not get the new record.
            seeks = (each for each in world.history.consumer_events if each.kind == events.SOUGHT)
            passed = {each.tp for each in seeks if each.offset >= world.cluster.state.log(*each.tp).end}
            world.history.mark(RESTORED, [tp for tp in world.cluster.partitions() if tp not in passed])
            # A member that reconnects before the newer ones would claim its old partitions, and release them again.
            with contextlib.ExitStack() as stack:
                for client in self._connecting(backup.sessions):
                    if random.random() < 0.7:
                        stack.enter_context(client.cut_off())
                await asyncio.sleep(random.uniform(0, _session_seconds(world) / 2))

    def _connecting(self, session_ids):
        """Return the running clients that will ask for one of these sessions."""
        return [each for each in self.clients if each.stopped_at == math.inf and each.resumes(session_ids)]

    async def _choose_backup(self, random):
        """Wait for a member to release a partition, and return a backup. Most have that partition's znode."""
        world = self._world
        server = self._server
        backups = [server.back_up()]
        released = asyncio.get_running_loop().create_future()

        def on_delete(session, path, znode):
            if path.startswith(OWNERS) and not released.done():
                released.set_result([each for each in backups if each.tree.get(path) is znode])

        with registered(server.on_change, lambda *_: backups.append(server.back_up())):
            await world.sleep(random.choice([0, 0, 0, random.uniform(0, 5)]))
            with registered(server.on_delete, on_delete):
                await asyncio.wait([released], timeout=max(0, world.faults_end_at - world.now()))
            await world.sleep(random.expovariate(random.choice([0.5, 5, 5])))
        return random.choice(released.result() if released.done() and random.random() < 0.85 else backups)
