"""The members of a consumer group poll through deploys, and commit in each of the ways that the manual describes."""

import asyncio
import contextlib
import functools
import itertools
import math
import re

import kiel
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation import consumer_events as events
from tests.simulation import group_sessions, situations
from tests.simulation.checks.commits import AUTOCOMMITS, COMMIT_GLITCH, RECOMMITS
from tests.simulation.checks.sessions import DELIVERY_SECONDS, STATIC
from tests.simulation.faults import moments
from tests.simulation.faults.broker import member_removal
from tests.simulation.faults.consuming import silent_coordinator
from tests.simulation.faults.scope import overridden, registered
from tests.simulation.history import DISCOVERED, DISTURBED, FAULT, FROZEN
from tests.simulation.offset_resets import INVALID_POSITION, OffsetResets
from tests.simulation.process import CallCancelled
from tests.simulation.workloads import groups
from tests.simulation.workloads.announcements import Announcements
from tests.simulation.workloads.log_feed import LogFeed
from tests.simulation.workloads.poll_loops import (
    SHORT_POLL_INTERVAL_MS,
    Habits,
    PollLoops,
    choose_consumer_settings,
    replaces_records,
)

RELEASES = ("4", "4", "4", "3.9", "3.9", "2.4", "2.0")
LOG_FAULTS = ("retention", "added_partition", "read_errors", "damaged_fetches")
EXTRA_FAULTS = (
    *LOG_FAULTS,
    "retention",
    *["added_partition"] * 3,
    "describe_denied",
    "group_errors",
    "rejected_commits",
)
# A member usually has its starting offsets this long after its assignment.
LOOKUP_SECONDS = 0.25
# Less than the shortest request timeout
GLITCH_SECONDS = 0.25
READY_SECONDS = 2

# Ways to commit
AUTOMATIC = "automatic"
ALSO_EXPLICIT = "automatic, and explicit offsets"
MANUAL = "manual"
INHERITED_STEPS = "overrides that call the inherited steps"
OVERRIDE_STORE = "overrides with their own store"
CALLBACK_STORE = "post_rebalance_callback with its own store"


situations.logged("a commit raced with a rebalance", "CommitFailedError")
MIXED_CALLS = situations.declare("a call for any topic ran while a named topic had an unacknowledged batch")
CLOSED_IN_MID_BATCH = situations.declare("close(acknowledge=True) followed a loop that had stopped early")
READY = situations.declare("a group member waited until it was ready")
STATIC_RESTART = situations.declare("a static member restarted")


async def run(world):
    random = world.random("membership")
    settings = world.settings
    subscription = random.choice(["same", "same", "pattern", "different", "different"])
    if subscription == "different" and random.random() < 0.7:
        # These assignors have a separate algorithm for such groups.
        settings.assignor = random.choice(["sticky", "cooperative"])
        for topic in settings.topics:
            for _ in range(random.randint(0, 2)):
                settings.topics[topic] = world.cluster.add_partition(topic) + 1
    elif settings.assignor != "KIP-848":
        settings.assignor = random.choice(["default", "default", "round-robin", "sticky", *["cooperative"] * 2, "auto"])
    elif random.random() < 0.3:
        settings.assignor = "auto"
    with registered(world.cluster.on_response, events.AssignmentObserver(world.history).observe):
        member_class = functools.partial(ManagedMember, subscription=subscription)
        with group_sessions.observed(world), _slow_revocations(world):
            await run_group(world, member_class, events.observe_coordinator, _remove_members)


async def run_group(world, member_class, observe_response, disturb_members, counts=(2, 2, 3, 3)):
    """The arguments depend on who coordinates the group. ``disturb_members(world)`` returns when the faults end."""
    random = world.random("group")
    ways = [AUTOMATIC] * 5 + [ALSO_EXPLICIT, MANUAL] * 2 + [MANUAL, INHERITED_STEPS]
    # An application's own store has no leader epochs, so it cannot detect log truncation.
    ways += [] if replaces_records(world) else [OVERRIDE_STORE, CALLBACK_STORE] * 2
    way = random.choice(ways)
    choose_consumer_settings(world, ["latest"] * 4 + ["earliest"] * 5 + ["none"])
    world.history.starts_at_beginning = world.settings.consumer["auto_offset_reset"] == "earliest"
    habits = Habits.choose(world)
    world.history.log("workload", f"commits: {way}; {habits}")
    store = {}
    members = []
    idle_checks = itertools.count()

    async def main(name, finished, process):
        if not finished.is_set():
            members.append(member_class(process, habits, way, store))
            await members[-1].main(finished)

    def has_settled():
        if not (has_caught_up(world) and all(each.has_its_assignment() for each in members)):
            return False
        if way == AUTOMATIC and not _has_committed_everything(world):
            return False
        # The group then idles for a while, so that its offsets need a recommit.
        return not (world.settings.is_mild and members[-1].loses_idle_offsets()) or next(idle_checks) >= 2

    async def write():
        rejections = [_disturb_commits(world)] if random.random() < 0.6 else []
        feeding = LogFeed(world, habits.has_invalid_records).run()
        await asyncio.gather(feeding, _deploy(world, random), disturb_members(world), *rejections)

    with registered(world.cluster.on_response, observe_response), OffsetResets(world).observing():
        await groups.run_members(world, write(), main, has_settled, counts)
        await asyncio.gather(*(process.task for process in world.processes))


def has_caught_up(world):
    """Whether the last record of every partition is acknowledged, or precedes the offset of a reset or a seek."""
    noted = world.history.consumer_events
    acknowledged = {each.record_id for each in noted if each.kind == events.ACKNOWLEDGED}
    jumps = {(each.tp, each.offset) for each in noted if each.kind in (events.RESET, events.SOUGHT)}
    return all(
        log.entries[-1].record_id in acknowledged or ((log.topic, log.partition), log.entries[-1].offset + 1) in jumps
        for log in world.cluster.read_logs()
    )


def _has_committed_everything(world):
    """Whether each partition's last record is committed, if it is acknowledged. close() must not be needed for that."""
    noted = world.history.consumer_events
    acknowledged = {each.record_id for each in noted if each.kind == events.ACKNOWLEDGED}
    stored = {each.tp: each.offset for each in noted if each.kind in (events.STORED, events.STORED_LATE)}
    return all(
        stored.get((log.topic, log.partition), 0) > log.entries[-1].offset
        for log in world.cluster.read_logs()
        if log.entries[-1].record_id in acknowledged
    )


async def _deploy(world, random):
    """Restart members gracefully. This is no fault: every guarantee holds through it."""
    mean_seconds = random.choice([1, 2, 4, 100])
    await world.sleep(random.expovariate(1 / mean_seconds))
    while not world.have_faults_ended:
        process = random.choice(world.processes[-3:])
        # Otherwise few members would live to the end of a session timeout.
        if process.name not in world.history.subjects(DISTURBED, world.now(), world.now()) or random.random() < 0.2:
            process.close(10000)
            if random.random() < 0.4:
                await _close_during_rebalance(world, random)
        await world.sleep(random.expovariate(1 / mean_seconds))


async def _close_during_rebalance(world, random):
    apis = random.choice([["join_group", "offset_commit"], ["join_group"], ["sync_group", "offset_fetch"]])
    process = await moments.first(
        world, world.network.on_request, lambda connection, api: connection.socket.process if api in apis else None
    )
    await world.sleep(random.uniform(0, 2 * world.network.latency))
    if process is not None and not world.have_faults_ended:
        process.close(10000)


async def _remove_members(world):
    """Other faults take a session timeout to cost a member its partitions, and so do that too rarely."""
    random = world.random("removals")
    is_enabled = random.random() < (0.25 if world.settings.is_mild else 0.5)
    if not (is_enabled or world.settings.is_mild) and world.settings.faults:
        await world.sleep(random.uniform(0.5, 3))
        with world.history.during(FAULT, "silent_coordinator"):
            await silent_coordinator(world, random)
    while is_enabled and not world.have_faults_ended:
        await member_removal(world, random)
        await world.sleep(random.uniform(0.5, 3))


@contextlib.contextmanager
def _slow_revocations(world):
    """Let some KIP-848 revocations outlast a rejected heartbeat, whose retry reports the member's partitions."""
    random = world.random("slow revocations")
    rejected = set()

    def on_response(channel, call, response):
        process = channel.connection.socket.process
        if call.api == "consumer_group_heartbeat" and response.assignment is not None:
            count = sum(len(topic.partitions) for topic in response.assignment.topic_partitions)
            if count < len(process.granted) and not world.have_faults_ended and random.random() < 0.5:
                process.lingers_until = world.now() + 1.5
                rejected.add(call.body.member_id)

    def inject(call):
        if call.api != "consumer_group_heartbeat" or call.body.member_id not in rejected or call.body.member_epoch < 0:
            return None
        rejected.remove(call.body.member_id)
        world.history.mark(FAULT, COMMIT_GLITCH)
        return InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS)

    with registered(world.cluster.on_response, on_response), registered(world.cluster.error_sources, inject):
        yield


async def _disturb_commits(world):
    """Reject some commits and lookups, or delay or lose responses. The next one succeeds, so every guarantee holds."""
    random = world.random("rejections")
    # {connection number: process}, and {process: what happens to its latest commit}
    senders = {}
    glitches = {}

    def on_request(connection, api):
        if api == "offset_commit":
            process = senders[connection.socket.number] = connection.socket.process
            is_hit = not glitches.get(process) and random.random() < 0.3
            glitches[process] = random.choice(["rejected", "rejected", "lost", "late"]) if is_hit else None
            if is_hit:
                world.history.log("fault", f"{connection.name} offset_commit: {glitches[process]}")
                world.history.mark(FAULT, COMMIT_GLITCH)
                if random.random() < 0.5 or glitches[process] == "late":
                    connection.responses.hold(world.now() + random.uniform(0, GLITCH_SECONDS))

    def inject(call):
        if call.api == "offset_fetch" and random.random() < 0.15:
            world.history.mark(FAULT, COMMIT_GLITCH)
            partial_code = codes.UNSTABLE_OFFSET_COMMIT
        elif call.api == "offset_commit" and glitches.get(senders.get(call.connection)) == "rejected":
            partial_code = codes.UNKNOWN_TOPIC_OR_PARTITION
        else:
            return None
        if random.random() < 0.5:
            return InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS)
        return InjectedError(partial_code, [tp for tp in world.cluster.partitions() if random.random() < 0.7])

    def on_response(channel, call, response):
        if call.api == "offset_commit" and glitches.get(senders.get(call.connection)) == "lost":
            channel.connection.loses_responses = True
            world.network.call_at(world.now() + random.uniform(0, GLITCH_SECONDS), channel.connection.reset)

    # Without a glitch, the commit of a start position has a short deadline.
    await world.sleep(random.choice([0, 1, 1]))
    with registered(world.network.on_request, on_request), registered(world.cluster.error_sources, inject):
        with registered(world.cluster.on_response, on_response):
            await world.sleep(world.faults_end_at)


class Member(PollLoops):
    """`store` is {(topic, partition): offset}, which all members share."""

    CLIENT = kiel.ManagedConsumer

    def __init__(self, process, habits, way, store):
        super().__init__(process, habits)
        self._way = way
        self._store = store
        self._commits = []
        self._topics = []
        self._assigned_at = -math.inf
        self._has_one_loop = self.random.random() < 0.5
        settings = self.world.settings.consumer
        has_fatal_errors = settings["on_error"] == "raise" or settings["auto_offset_reset"] == "none"
        allows_handlers = way == AUTOMATIC and not (has_fatal_errors or self._has_one_loop)
        self._has_handlers = allows_handlers and self.world.random("handlers").random() < 0.5
        self._announcements = Announcements(process)
        self.may_seek_starting = way == INHERITED_STEPS

    async def main(self, finished):
        random = self.random
        topics = self._topics = self.choose_topics()
        commit_interval_ms = random.choice([100, 100, 1000, 3000, 5000])
        refresh_ms = random.choice([1000, 3600000])
        # Manual: consume_until_closed() acknowledges "when the batch ends", which its handler cannot see.
        if self._way == AUTOMATIC and not self._has_handlers:
            self.world.history.mark(AUTOCOMMITS, (self.process.name, commit_interval_ms / 1000))
        if self._way in (AUTOMATIC, MANUAL) and self.loses_idle_offsets():
            self.world.history.mark(RECOMMITS, (self.process.name, refresh_ms / 1000))
        self.consumer = await self.connect(
            topics,
            self._consumer_class(),
            autocommit=self._way not in (MANUAL, CALLBACK_STORE),
            auto_commit_interval_ms=commit_interval_ms,
            rebalance_check_ms=random.choice([200, 500, 1000]),
            max_poll_interval_ms=SHORT_POLL_INTERVAL_MS if self.habits.stalls else random.choice([10000, 300000]),
            offset_refresh_ms=refresh_ms,
            pre_rebalance_callback=random.choice([None, self._before_revocation]),
            post_rebalance_callback=self._after_assignment,
            **self.reading_settings(),
        )
        for topic in topics:
            self.world.history.mark(DISCOVERED, (self.process.name, topic))
        if random.random() < 0.25:
            await self._wait_until_ready()
        await self.run([None] if self._has_one_loop else topics, finished)
        await asyncio.gather(*self._commits)

    async def _wait_until_ready(self):
        """With "latest", a record that is produced afterwards is skipped unless its partition has a position."""
        try:
            await self.process.call(asyncio.wait_for(self.consumer.wait_until_ready(), READY_SECONDS))
        except TimeoutError, CallCancelled:
            return
        except kiel.KielError as error:
            self.process.log_or_raise(error)
            return
        history = self.world.history
        history.reach(READY)
        # A later rebalance may have added partitions since the call completed.
        since = self.world.now() - DELIVERY_SECONDS
        if not (self.consumer.closing or self._assigned_at > since or history.subjects(FROZEN, since, math.inf)):
            announced = self._announcements.partitions.intersection(self._seekable(True))
            # A partition that was fetched had a position, which a reset may have just removed.
            invalid = history.subjects(INVALID_POSITION, self._assigned_at, math.inf)
            announced -= {tp for name, tp in invalid if name == self.process.name}
            missing = sorted(tp for tp in announced if self.consumer.position(*tp) is None)
            if missing or (self.CLIENT is kiel.ManagedConsumer and self._assigned_at < 0):
                history.violate("ready too early", f"{self.process.name} has not joined, or not positioned {missing}")

    def choose_topics(self):
        return list(self.world.settings.topics)

    def connect(self, topics, kind, **settings):
        return groups.connect_consumer(self.process, topics, kind, **settings)

    def has_its_assignment(self):
        """Whether it has taken and revoked what its group has decided, unless it has stopped."""
        return self.process.stopping.done() or self._announcements.partitions == self.process.granted

    def loses_idle_offsets(self):
        return self.world.settings.is_before_2_1 or self.world.settings.assignor == "KIP-848"

    async def poll(self, topic):
        """A loop over all topics sometimes names one, and holds that batch through a call for any other."""
        if topic is not None and self._has_handlers:
            return await self.consume_until_closed(topic)
        if topic is not None or len(self._topics) < 2 or self.has_left_records(None) or not self.is_unlucky(0.03):
            return await super().poll(topic)
        named = self.random.choice(self._topics)
        self.acknowledge(None)
        try:
            with overridden(self, "is_mixing_calls", True):
                await self.take_batch(named)
        finally:
            if not self.consumer.closing:
                self.acknowledge(named)

    async def begin_batch(self, topic, batch):
        if self.is_mixing_calls and topic is not None and batch:
            self.world.history.reach(MIXED_CALLS)
            self.world.cluster.feed(topic, batch[0].partition, 1, has_keys=True)
            with self.world.history.during(DISTURBED, self.process.name):
                await self.take_batch(None)
            # A seek can end the named batch. give_back() would then apply to the one that has replaced it.
            if any(each.topic == topic for each in self._handled[None]) and not self.consumer.closing:
                self.note_acknowledged(None)
                self.consumer.acknowledge(topic)

    def watch(self, topic, call):
        self._announcements.call_started(topic, call)
        return super().watch(topic, call)

    def handle(self, topic, batch, *arguments):
        self._announcements.call_returned(topic, batch)
        return super().handle(topic, batch, *arguments)

    def _save(self, tp, offset):
        if not self.process.has_crashed:
            self._store[tp] = offset
            self.note(events.SAVED, tp, offset)

    # Rebalances

    async def _before_revocation(self, consumer, revoked):
        self._announcements.revoked(revoked)
        for tp in sorted(revoked) if not consumer.closing else ():
            self.note(events.REVOKED, tp, since=self.handler_since.get(tp[0], self.busy_since))
        await asyncio.sleep(self.random.choice([0, 0.05]))
        await self._linger_in_callback()
        if self._way == AUTOMATIC and not consumer.closing:
            may_seek = self.habits.seeks or (self.world.settings.is_mild and not replaces_records(self.world))
            for tp in sorted(revoked.intersection(self._seekable())):
                if may_seek and self.is_unlucky(0.5):
                    await self._seek(*tp)
                if tp[1] in consumer.acknowledged.get(tp[0], ()):
                    self.note(events.HANDED_OVER, tp, consumer.acknowledged[tp[0]][tp[1]])

    async def _linger_in_callback(self):
        if self.process.lingers_until > self.world.now():
            await self.stall(self.process.lingers_until - self.world.now())

    def _after_assignment(self, consumer, old, new):
        self._announcements.assigned(new)
        self._assigned_at = self.world.now()
        for tp in sorted(consumer.starting_partitions):
            # One that is still starting after a seek keeps that position.
            if consumer.position(*tp) is None:
                self.note(events.STARTED, tp)
        if self._way == CALLBACK_STORE:
            return self._load(consumer.starting_partitions, new)
        if self._way in (AUTOMATIC, ALSO_EXPLICIT):
            self.world.network.call_at(self.world.now() + LOOKUP_SECONDS, self._note_positions)
        if self.random.random() < 0.5:
            return self._prepare(new)
        return self._announcements.succeeded(new)

    async def _prepare(self, new):
        await self._linger_in_callback()
        if self.habits.fails and self.is_unlucky(0.3):
            await self.inject_fault("post_rebalance_callback")
        self._announcements.succeeded(new)

    def _note_positions(self):
        if self.consumer is not None and not (self.process.stopping.done() or self.consumer.closing):
            for tp in self._seekable():
                if self.consumer.position(*tp) is not None:
                    self.note(events.POSITIONED, tp, self.consumer.position(*tp))

    async def _load(self, tps, new):
        loaded = {tp: self._store[tp] for tp in sorted(tps) if tp in self._store}
        await self.inject_fault("post_rebalance_callback")
        self._announcements.succeeded(new)
        return loaded

    def _consumer_class(self):
        member = self
        has_store = self._way == OVERRIDE_STORE

        class Subclass(self.CLIENT):
            async def determine_coordinator(self):
                await member.inject_fault("determine_coordinator")
                return await super().determine_coordinator()

            async def determine_offsets(self, topic, start=None):
                loaded = {each: member._store.get((topic, each)) for each in self.allocation[topic]}
                await member.inject_fault("determine_offsets")
                if has_store:
                    self.offsets[topic] = loaded
                else:
                    await super().determine_offsets(topic, start)

            async def commit_offsets(self):
                await member.inject_fault("commit_offsets")
                if not has_store:
                    return await super().commit_offsets()
                for topic, offsets in self.offsets.items():
                    for partition, offset in offsets.items():
                        member._save((topic, partition), offset)

        return Subclass if has_store or self._way == INHERITED_STEPS else self.CLIENT

    # Commits

    async def finish_batch(self, topic, handled):
        last = list({record.partition: record for record in handled}.values())
        if self._way == CALLBACK_STORE:
            self.note_acknowledged(topic)
            for record in last:
                self._save((record.topic, record.partition), record.offset + 1)
            self.consumer.acknowledge(handled[0].topic)
        elif self._way == MANUAL:
            self.note_acknowledged(topic)
            self.consumer.acknowledge(handled[0].topic)
            # After a slow batch, a rebalance may be waiting.
            if topic is None and self.is_unlucky(0.8 if self.world.now() - self.busy_since > 0.1 else 0.15):
                await self._delay_commit(last)
            if not self.consumer.closing:
                await self._commit(last, None)
            else:
                self._abandon(last)
        elif self._way == ALSO_EXPLICIT and self.random.random() < 0.3:
            last = [record for record in last if self._is_current(record)]
            self.note_acknowledged(topic, {record.partition for record in last})
            await self._commit(last, {handled[0].topic: {record.partition: record.offset + 1 for record in last}})
        elif topic is None and not self.is_mixing_calls and self.is_unlucky(0.01):
            self.note_acknowledged(topic)
            await self.finish(acknowledge=True)

    async def leave_batch(self, topic):
        if topic is None and self._way == AUTOMATIC and not self.consumer.closing and self.is_unlucky(0.4):
            self.world.history.reach(CLOSED_IN_MID_BATCH)
            self.note_taken(topic)
            await self.finish(acknowledge=True)

    def skip_commit(self, records):
        if self._way in (MANUAL, CALLBACK_STORE):
            self._abandon(records)

    async def _delay_commit(self, records):
        """A rebalance waits for the commit too, because no call is pending."""
        seconds = min(self.random.uniform(0, self.random.choice([0.5, 2])), self.world.faults_end_at - self.world.now())
        try:
            await asyncio.wait([self.process.stopping], timeout=seconds)
        except asyncio.CancelledError:
            self._abandon(records)
            raise
        if self.world.now() - self.busy_since > self.world.settings.consumer["rebalance_drain_ms"] / 1000 - 0.2:
            self.world.history.mark(DISTURBED, self.process.name)

    def _is_current(self, record):
        """Whether the partition's position is still after this record, so that the member may commit it."""
        is_assigned = record.partition in self.consumer.allocation[record.topic]
        return is_assigned and self.consumer.position(record.topic, record.partition) == record.offset + 1

    async def _commit(self, records, offsets):
        since = self.world.now()
        requested = [
            ((topic, partition), offset)
            for topic, partitions in (offsets or self.consumer.acknowledged).items()
            for partition, offset in partitions.items()
        ]
        for tp, offset in requested:
            self.note(events.REQUESTED, tp, offset)
        committing = self.consumer.commit_offsets(offsets)
        result = self._await_commit(committing, records, requested, since)
        if self.random.random() < 0.3:
            # The loop continues meanwhile, as with other clients' asynchronous commits.
            self._commits.append(asyncio.ensure_future(result))
        else:
            await result

    def _abandon(self, records):
        for record in records:
            self.note_record(events.ABANDONED, record)

    async def _await_commit(self, committing, records, requested, since):
        try:
            await committing
        except kiel.CommitFailedError as error:
            self.process.log(f"continues after {error!r}")
        except (asyncio.CancelledError, kiel.KielError) as error:
            self._abandon(records)
            if not isinstance(error, kiel.KielError):
                raise
            self.process.check_error(error)
            self.process.log(f"continues after {error!r}")
        else:
            for tp, offset in requested:
                self.note(events.CONFIRMED, tp, offset, since=since)


class ManagedMember(Member):
    """Adds what only a ManagedConsumer has: static membership, patterns, and members with different topics."""

    def __init__(self, *arguments, subscription):
        super().__init__(*arguments)
        self._subscription = subscription
        self._is_static = self.world.random("static").random() < 0.2 and not self.world.settings.is_before_2_1
        self._name = self.process.name.partition(".")[0]

    def choose_topics(self):
        topics = super().choose_topics()
        if self._subscription == "different" and self._name != "member0":
            return self.random.choice([topics, *[topics[:1], topics[1:]] * 2])
        return topics

    async def connect(self, topics, kind, **settings):
        if self._is_static:
            settings["group_instance_id"] = self._name
            self.world.history.mark(STATIC, self.process.name)
            earlier = self.world.processes[: self.world.processes.index(self.process)]
            # Two members with one id would fence each other.
            for predecessor in (each for each in earlier if each.name.partition(".")[0] == self._name):
                self.world.history.reach(STATIC_RESTART)
                await asyncio.wait([predecessor.task])
        subscription = re.compile("|".join(topics)) if self._subscription == "pattern" else topics
        return await super().connect(subscription, kind, **settings)
