"""Changes to the topics that consumers read, and errors in the responses that only consumers get."""

from kiel.testing.state.errors import InjectedError, codes
from tests.simulation.faults import moments
from tests.simulation.faults.scope import duration, fault_period, registered
from tests.simulation.history import DISTURBED

MAX_PARTITIONS = 5
_READ_ERRORS = ("KAFKA_STORAGE_ERROR", "NOT_LEADER_OR_FOLLOWER", "UNKNOWN_LEADER_EPOCH", "UNKNOWN_TOPIC_OR_PARTITION")
_HEARTBEAT_APIS = ("heartbeat", "consumer_group_heartbeat")
_MEMBER_APIS = ("join_group", "sync_group", *_HEARTBEAT_APIS)
_GROUP_APIS = ("group_coordinator", *_MEMBER_APIS, "offset_fetch", "offset_commit")


async def retention(world, random):
    """Delete a partition's oldest records, whether or not a consumer has read them."""
    cluster = world.cluster
    for tp in cluster.partitions() if "unclean_election" not in world.settings.faults else ():
        if tp == world.busy_partition or random.random() < 0.6:
            if random.random() < 0.5:
                # These are deleted before any consumer can fetch them.
                cluster.feed(*tp, 3)
            log = cluster.state.log(*tp)
            cluster.delete_records(*tp, max(log.start, log.last_stable_offset - random.choice([0, 1, 2, 8])))


async def added_partition(world, random):
    """The partition has records before any consumer knows it."""
    cluster = world.cluster
    topic = random.choice(list(world.settings.topics))
    if 0 < len(cluster.state.topics.get(topic, ())) < MAX_PARTITIONS:
        partition = cluster.add_partition(topic)
        world.history.log("fault", f"{topic}[{partition}] is added")
        if random.random() < 0.7:
            cluster.feed(topic, partition, 2)


async def recreated_input(world, random):
    """Recreate a topic, perhaps with more records than its consumers had read. Kafka 2.8 added its id."""
    cluster = world.cluster
    topic = random.choice(list(world.settings.topics))
    if world.settings.kafka not in ("4", "3.9"):
        return
    world.history.log("fault", f"{topic} is deleted")
    count = cluster.delete_input(topic)
    if random.random() < 0.5:
        await world.sleep(duration(random))
    world.history.log("fault", f"{topic} is recreated")
    cluster.create_topic(topic, count)
    for partition in range(count) if random.random() < 0.5 else ():
        cluster.feed(topic, partition, random.choice([1, 12]))


async def read_errors(world, random):
    """Fail the fetches and offset lookups of some partitions. Brokers also evict their fetch sessions."""
    tps = [tp for tp in world.cluster.partitions() if random.random() < 0.7]
    probability = random.choice([0.3, 1.0])

    def inject(call):
        if call.api in moments.READ_APIS and random.random() < probability:
            names = _READ_ERRORS + ("CORRUPT_MESSAGE",) * (call.api == "fetch")
            return InjectedError(getattr(codes, random.choice(names)), tps)
        return None

    for broker in world.cluster.state.brokers:
        broker.fetch_sessions.open.clear()
    with registered(world.cluster.error_sources, inject):
        await fault_period(world, random, f"reads of {tps} fail")


async def damaged_fetches(world, random):
    """Change the last byte of some partitions' records, which their checksum covers."""

    def on_response(channel, call, response):
        for topic in response.responses if call.api == "fetch" else ():
            for each in topic.partitions:
                if each.records and random.random() < 0.4:
                    each.records = each.records[:-1] + bytes([each.records[-1] ^ 1])

    with registered(world.cluster.on_response, on_response):
        await fault_period(world, random, "fetched records are damaged")


async def describe_denied(world, random):
    """Metadata then reports an error for the topic, instead of its partitions."""
    topic = random.choice(list(world.settings.topics))
    error = InjectedError(codes.TOPIC_AUTHORIZATION_FAILED, {topic})
    apis = ("metadata", "offset_fetch", "offset_commit", *moments.READ_APIS)
    with registered(world.cluster.error_sources, lambda call: error if call.api in apis else None):
        await fault_period(world, random, f"Describe denied on {topic}")


async def group_errors(world, random):
    """Deny access to the group, or fail its requests as a coordinator does that has just moved."""
    name = random.choice(["GROUP_AUTHORIZATION_FAILED", "COORDINATOR_NOT_AVAILABLE"])
    apis = [api for api in _GROUP_APIS if random.random() < 0.6]
    error = InjectedError(getattr(codes, name))
    with registered(world.cluster.error_sources, lambda call: error if call.api in apis else None):
        await fault_period(world, random, f"{name} for {', '.join(apis)}")


async def rejected_commits(world, random):
    """Reject commit metadata, or the offsets of a topic that the coordinator does not know yet."""
    name = random.choice(["OFFSET_METADATA_TOO_LARGE", "UNKNOWN_TOPIC_OR_PARTITION"])
    error = InjectedError(getattr(codes, name), {random.choice(list(world.settings.topics))})

    def inject(call):
        if call.api != "offset_commit":
            return None
        has_metadata = any(each.committed_metadata for topic in call.body.topics for each in topic.partitions)
        return error if has_metadata or name == "UNKNOWN_TOPIC_OR_PARTITION" else None

    with registered(world.cluster.error_sources, inject):
        await fault_period(world, random, f"{name} for commits")


async def silent_coordinator(world, random):
    """Keep a member from its coordinator for about a session, after a late response. It can still fetch.

    Records arrive around the end of its session, when it must stop delivering.
    """
    seconds = world.settings.consumer["session_timeout_ms"] / 1000
    apis = random.choice([_MEMBER_APIS, _HEARTBEAT_APIS, _HEARTBEAT_APIS])
    moment = await moments.aim(world, random, apis, phase=moments.UNANSWERED)
    if moment is None or world.now() + seconds > world.faults_end_at:
        return
    longest = min(moments.MAX_DELAY_SECONDS, world.settings.client["request_timeout_ms"] / 1000)
    moment.connection.responses.hold(world.now() + random.uniform(0.3, 0.9) * longest)
    ends_at = moment.connection.responses.held_until + seconds + random.uniform(0, 1)
    way = random.choice(["held back", "reset", "NOT_COORDINATOR"])
    numbers = set()

    def on_request(connection, api):
        if connection.socket.process is moment.process and api in _MEMBER_APIS:
            numbers.add(connection.socket.number)
            if way == "held back":
                connection.requests.hold(ends_at)
            elif way == "reset":
                connection.reset()

    def inject(call):
        is_hit = way == "NOT_COORDINATOR" and call.api in _MEMBER_APIS and call.connection in numbers
        return InjectedError(codes.NOT_COORDINATOR) if is_hit else None

    world.history.log("fault", f"the group requests of {moment.process.name} are {way} until {ends_at:.3f}")
    with registered(world.network.on_request, on_request), registered(world.cluster.error_sources, inject):
        with world.history.during(DISTURBED, moment.process.name):
            await world.sleep(max(seconds, ends_at - world.now() - 2) - 0.3)
            await _trickle(world, ends_at)


async def _trickle(world, until):
    """Keep records coming in every partition, so that a member that must not deliver has the chance to."""
    while world.now() < min(until, world.faults_end_at):
        for tp in world.cluster.partitions():
            world.cluster.feed(*tp, 1, has_keys=True)
        await world.sleep(0.4)


FAULTS = (
    silent_coordinator,
    retention,
    added_partition,
    recreated_input,
    read_errors,
    damaged_fetches,
    describe_denied,
    group_errors,
    rejected_commits,
)
