"""Faults that only share groups have, and faults that are aimed at a worker that holds locks."""

import asyncio

from kiel.testing.state.errors import InjectedError, codes
from tests.simulation.faults.scope import duration, fault_period, registered
from tests.simulation.history import FAULT
from tests.simulation.share_history import SHORT_CLOSE_MS
from tests.simulation.workloads.share_observer import GROUP, TOPIC, acquired_offsets

# Each restart or reconnection costs a dozen requests.
MAX_INTERRUPTIONS = 8

_SESSION_ERRORS = ("SHARE_SESSION_NOT_FOUND", "INVALID_SHARE_SESSION_EPOCH", "NOT_LEADER_OR_FOLLOWER")
_TRANSIENT_ERRORS = {
    "share_fetch": _SESSION_ERRORS + ("SHARE_SESSION_LIMIT_REACHED", "INVALID_SHARE_SESSION_EPOCH"),
    "share_acknowledge": _SESSION_ERRORS + ("REQUEST_TIMED_OUT", "INVALID_SHARE_SESSION_EPOCH"),
    "share_group_heartbeat": ("COORDINATOR_LOAD_IN_PROGRESS", "UNKNOWN_MEMBER_ID"),
}
# (error, the topics whose partitions fail, or None if the whole request does)
_ACKNOWLEDGEMENT_ERRORS = (
    ("INVALID_SHARE_SESSION_EPOCH", None),
    ("INVALID_SHARE_SESSION_EPOCH", None),
    ("SHARE_SESSION_NOT_FOUND", None),
    ("REQUEST_TIMED_OUT", {TOPIC}),
    ("REQUEST_TIMED_OUT", {TOPIC}),
)


async def repeat(world, fault):
    random = world.random(fault.__name__)
    await world.sleep(duration(random) / 4)
    while not world.have_faults_ended:
        await fault(world, random)
        await world.sleep(duration(random))


async def session_errors(world, random):
    def inject(call):
        if call.api in _TRANSIENT_ERRORS and random.random() < 0.3:
            return InjectedError(getattr(codes, random.choice(_TRANSIENT_ERRORS[call.api])))
        return None

    with registered(world.cluster.error_sources, inject), world.history.during(FAULT, "session_errors"):
        await fault_period(world, random, "share session errors")


async def throttled_fetches(world, random):
    """Like Kafka, omit the records that a fetch has acquired."""

    def on_response(channel, call, response):
        if call.api == "share_fetch" and random.random() < 0.3:
            seconds = random.uniform(0.01, 1)
            response.throttle_time_ms = int(seconds * 1000)
            channel.muted_until = world.now() + seconds
            for each in (each for topic in response.responses for each in topic.partitions):
                each.records = b""
                each.acquired_records = []

    with registered(world.cluster.on_response, on_response), world.history.during(FAULT, "throttled_fetches"):
        await fault_period(world, random, "fetches are throttled")


class Interruptions:
    """Disturbs workers soon after they acquire jobs, and most often when those are close to the delivery limit."""

    def __init__(self, world, observer):
        self._world = world
        self._observer = observer
        self._limit = observer.run.limit
        self._random = world.random("interruptions")
        kinds = [self._close, self._cancel, self._change_leader, self._recreate_topic, self._revoke]
        kinds += [self._reset, self._fail_acknowledgement, self._expire_locks, self._close_without_dead_letters] * 2
        self._kinds = self._random.sample(kinds, self._random.choice([2, 3, 4]))
        self._tasks = []
        # {member id: the partition that the coordinator withholds}
        self._revoked = {}
        # The member ids whose next acknowledgement fails
        self._failing = set()

    async def run(self):
        cluster = self._world.cluster
        with registered(cluster.on_response, self._on_response), registered(cluster.error_sources, self._inject):
            await self._world.sleep(self._world.faults_end_at)
            await asyncio.gather(*self._tasks)

    def _inject(self, call):
        if call.api not in ("share_fetch", "share_acknowledge"):
            return None
        partitions = [each for topic in call.body.topics for each in topic.partitions if each.acknowledgement_batches]
        if partitions and call.api == "share_fetch" and not self._world.have_faults_ended:
            if self._random.random() < 0.15 and TOPIC in self._world.cluster.state.topics:
                self._release(call.body.member_id, partitions[0].partition_index)
        if not partitions or call.body.member_id not in self._failing:
            return None
        self._failing.remove(call.body.member_id)
        name, topics = self._random.choice(_ACKNOWLEDGEMENT_ERRORS)
        self._mark("session_errors", f"an acknowledgement fails with {name}")
        return InjectedError(getattr(codes, name), topics)

    def _on_response(self, channel, call, response):
        if call.api == "share_group_heartbeat" and response.assignment is not None:
            for topic in response.assignment.topic_partitions:
                topic.partitions = [each for each in topic.partitions if each != self._revoked.get(call.body.member_id)]
        acquired = acquired_offsets(response) if call.api == "share_fetch" else ()
        if acquired and len(self._tasks) < MAX_INTERRUPTIONS and not self._world.have_faults_ended:
            (_, partition), _, count = max(acquired, key=lambda each: each[2])
            is_last = count >= self._limit
            if self._random.random() < (0.8 if is_last else 0.2):
                kind = self._random.choice(
                    self._kinds + [self._reset, self._reset, self._close, self._cancel] * is_last
                )
                interruption = self._interrupt(kind, channel.connection, call.body.member_id, partition)
                self._tasks.append(asyncio.ensure_future(interruption))

    async def _interrupt(self, kind, connection, member_id, partition):
        world = self._world
        # The shortest delay ends before the response arrives.
        longest = self._random.choice([world.network.latency, 2 * world.network.latency, 0.05, 0.3])
        await world.sleep(self._random.uniform(0, longest))
        if (
            not (world.have_faults_ended or connection.socket.process.stopping.done())
            and TOPIC in world.cluster.state.topics
        ):
            await kind(connection, member_id, partition)

    def _mark(self, name, text):
        self._world.history.mark(FAULT, name)
        self._world.history.log("fault", text)

    async def _close(self, connection, member_id, partition):
        self._world.history.mark(FAULT, "close")
        connection.socket.process.close(SHORT_CLOSE_MS)

    async def _close_without_dead_letters(self, connection, member_id, partition):
        world = self._world
        error = InjectedError(codes.TOPIC_AUTHORIZATION_FAILED)
        process = connection.socket.process

        def refuse(call):
            """A refusal would end the process() of any other worker."""
            own = [each.socket.number for each in world.network.connections if each.socket.process is process]
            return error if call.api == "produce" and call.connection in own else None

        world.history.log("fault", f"the dead letters of {process.name} are refused")
        with registered(world.cluster.error_sources, refuse):
            with world.history.during(FAULT, "write_denied"):
                await self._close(connection, member_id, partition)
                await world.sleep(SHORT_CLOSE_MS / 1000)

    async def _cancel(self, connection, member_id, partition):
        process = connection.socket.process
        self._world.history.mark(FAULT, "cancellation")
        for call in list(process.calls):
            process.cancel(call)

    async def _reset(self, connection, member_id, partition):
        self._mark("session_reset", f"{connection.name} is reset")
        connection.reset()

    async def _fail_acknowledgement(self, connection, member_id, partition):
        self._failing.add(member_id)

    async def _expire_locks(self, connection, member_id, partition):
        self._release(member_id, partition)

    def _release(self, member_id, partition):
        """The broker then refuses the acknowledgements, but not the fetch that carries them."""
        self._mark("session_errors", f"the locks of {member_id} on {TOPIC}[{partition}] expire")
        self._world.cluster.state.groups[GROUP].window((TOPIC, partition)).release(member_id)
        self._observer.note_expired(member_id, partition)

    async def _change_leader(self, connection, member_id, partition):
        cluster = self._world.cluster
        if cluster.state.live_brokers():
            leader = self._random.choice(cluster.state.live_brokers()).node_id
            self._mark("leader_move", f"broker {leader} leads {TOPIC}[{partition}]")
            cluster.set_leader(TOPIC, partition, leader)

    async def _recreate_topic(self, connection, member_id, partition):
        self._mark("recreated_topic", f"{TOPIC} is recreated")
        self._world.cluster.delete_topic(TOPIC)
        self._world.cluster.create_topic(TOPIC)

    async def _revoke(self, connection, member_id, partition):
        """Take the partition out of the member's assignment for a while, as Kafka does when another member joins."""
        if member_id not in self._revoked:
            name = connection.socket.process.name
            self._revoked[member_id] = partition
            self._reassign(member_id)
            await fault_period(self._world, self._random, f"{TOPIC}[{partition}] is revoked from {name}")
            del self._revoked[member_id]
            self._reassign(member_id)

    def _reassign(self, member_id):
        """Have the member's next heartbeat return its assignment under a new epoch."""
        member = self._world.cluster.state.groups[GROUP].members.get(member_id)
        if member is not None:
            member.assignment = None
