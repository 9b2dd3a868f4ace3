"""Faults of the brokers, and changes that their operators make."""

import asyncio
import types

from kiel.protocol.coordinator import GROUP, TRANSACTION
from kiel.protocol.metadata import MetadataRequest
from kiel.testing import apis
from kiel.testing.state.errors import NO_ERROR, InjectedError, codes
from tests.simulation.checks.failover import AWAITS_DEAD_HOST
from tests.simulation.faults.scope import duration, fault_period, overridden, registered
from tests.simulation.history import (
    BATCH_LIMIT,
    DISTURBED,
    OLD_TOPIC_ID,
    READ_DENIED,
    REMOVED,
    REQUEST_LIMIT,
    UNLISTED,
    WRITE_DENIED,
)
from tests.simulation.world import log_uniform

_LOADING = ("COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE")
# {API: retriable errors that mean that the request had no effect}
_TRANSIENT_ERRORS = {
    "produce": ("NOT_ENOUGH_REPLICAS", "KAFKA_STORAGE_ERROR"),
    "metadata": ("LEADER_NOT_AVAILABLE",),
    "group_coordinator": ("COORDINATOR_NOT_AVAILABLE",),
    "init_producer_id": ("COORDINATOR_LOAD_IN_PROGRESS",),
    "add_partitions_to_txn": _LOADING + ("CONCURRENT_TRANSACTIONS",),
    "add_offsets_to_txn": _LOADING + ("CONCURRENT_TRANSACTIONS",),
    "end_txn": _LOADING + ("CONCURRENT_TRANSACTIONS",),
    "txn_offset_commit": _LOADING,
    "offset_commit": _LOADING,
    "offset_fetch": _LOADING,
    "join_group": _LOADING,
    "consumer_group_heartbeat": _LOADING,
}
# A leader returns these for a batch that it has appended, but could not replicate in time.
_REPLICATION_ERRORS = ("REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", "NOT_LEADER_OR_FOLLOWER")


def _coordinator_keys(state):
    return [(GROUP, name) for name in state.groups] + [(TRANSACTION, name) for name in state.transactional_ids]


async def restart(world, random):
    """Restart a broker. Other brokers take over its partitions and coordinators, or they stay offline."""
    cluster = world.cluster
    state = cluster.state
    broker = random.choice(state.brokers)
    cluster.stop_broker(broker)
    successors = [each.node_id for each in state.live_brokers()] if random.random() < 0.5 else []
    elect_successors(cluster, broker, successors, random)
    await fault_period(world, random, f"broker {broker.node_id} is down")
    if cluster.state is state:
        rejoin(cluster, broker)


async def dead_host(world, random):
    """A broker falls silent without a reset, and then leaves the cluster. Later its host reboots or thaws."""
    cluster = world.cluster
    state = cluster.state
    if len(state.live_brokers()) < 2:
        return
    channels = [channel for each in state.live_brokers() for channel in each.channels]
    broker = random.choice([channel.broker for channel in channels] or state.live_brokers())
    election_seconds = random.uniform(0, 2)
    returns_at = min(world.now() + election_seconds + random.uniform(2, 6), world.faults_end_at)
    world.history.log("fault", f"broker {broker.node_id} is silent")
    cluster.silence_broker(broker, returns_at)
    await world.sleep(election_seconds)
    if cluster.state is not state:
        return
    world.history.log("fault", f"broker {broker.node_id} leaves the cluster")
    cluster.fence_broker(broker)
    elect_successors(cluster, broker, [each.node_id for each in state.live_brokers()], random)
    elected_at = world.now()
    # A reboot must precede the delivery of the packets that were held back.
    await world.sleep(returns_at - world.now() - world.network.latency)
    for connection in [channel.connection for channel in broker.channels]:
        if connection.awaited and connection.closed_at > elected_at:
            wait = world.history.begin(AWAITS_DEAD_HOST, (connection.name, *connection.awaited))
            wait.start = elected_at
            wait.end = min(connection.closed_at, world.now())
    if cluster.state is state:
        has_rebooted = random.random() < 0.5
        world.history.log("fault", f"broker {broker.node_id} {'has rebooted' if has_rebooted else 'thaws'}")
        if has_rebooted:
            cluster.stop_broker(broker)
        rejoin(cluster, broker)


def elect_successors(cluster, broker, successors, random):
    """Move a broker's partitions and coordinators to the brokers with these ids, or take them offline."""
    state = cluster.state
    for topic, partition in cluster.partitions():
        if state.topics[topic][partition] == broker.node_id:
            cluster.set_leader(topic, partition, random.choice(successors or [None]))
    for key in _coordinator_keys(state):
        if successors and state.coordinator_id(*key) == broker.node_id:
            state.coordinators[key] = random.choice(successors)


def rejoin(cluster, broker):
    cluster.start_broker(broker)
    for topic, partition in cluster.partitions():
        if cluster.state.topics[topic][partition] is None:
            cluster.state.log(topic, partition).reload_producers()
            cluster.set_leader(topic, partition, broker.node_id)


async def leader_move(world, random):
    live = world.cluster.state.live_brokers()
    for topic, partition in world.cluster.partitions():
        if live and random.random() < 0.6:
            leader = random.choice(live).node_id
            world.history.log("fault", f"broker {leader} leads {topic}[{partition}]")
            world.cluster.set_leader(topic, partition, leader)


async def unclean_election(world, random):
    """Elect a replica that lacks the partition's last batches. New records may take their offsets at once."""
    cluster = world.cluster
    topic, partition = world.some_partition(random)
    log = cluster.state.log(topic, partition)
    # Consumers detect log truncation from Kafka 2.4.
    if log.batches and cluster.state.live_brokers() and not world.settings.is_before_2_1:
        cluster.truncate(topic, partition, random.randint(1, min(4, len(log.batches))))
        live = [each.node_id for each in cluster.state.live_brokers()]
        others = [each for each in live if each != cluster.state.topics[topic][partition]]
        leader = random.choice(live + others * 3)
        world.history.log("fault", f"broker {leader} leads {topic}[{partition}], truncated to offset {log.end}")
        cluster.set_leader(topic, partition, leader)
        for _ in range(random.choice([0, 1, 3])):
            cluster.feed(topic, partition, random.randint(1, 8))


async def stale_metadata(world, random):
    """One of several brokers keeps answering with today's metadata, while leaders move."""
    live = world.cluster.state.live_brokers()
    if len(live) < 2:
        return
    broker = random.choice(live)
    request = types.SimpleNamespace(body=MetadataRequest(topics=None, allow_auto_topic_creation=False), version=1)
    snapshot = apis.HANDLERS["metadata"](broker, request, NO_ERROR)
    known = {topic.name: topic for topic in snapshot.topics}

    def on_response(channel, call, response):
        if channel.broker is broker and call.api == "metadata":
            response.brokers = snapshot.brokers
            for topic in response.topics:
                for index in range(len(known.get(topic.name, topic).partitions), len(topic.partitions)):
                    world.history.mark(UNLISTED, index)
                if known.get(topic.name, topic).topic_id != topic.topic_id:
                    world.history.mark(OLD_TOPIC_ID, channel.connection.socket.process.name)
            response.topics = [known.get(topic.name, topic) for topic in response.topics]

    with registered(world.cluster.on_response, on_response):
        await leader_move(world, random)
        await fault_period(world, random, f"broker {broker.node_id} has stale metadata")


async def coordinator_move(world, random):
    state = world.cluster.state
    for key in _coordinator_keys(state) if state.live_brokers() else ():
        state.coordinators[key] = random.choice(state.live_brokers()).node_id
        world.history.log("fault", f"broker {state.coordinators[key]} coordinates {key[1]}")


async def member_removal(world, random):
    """Remove a member from a stable group, as an operator can. It notices with its next request."""
    history = world.history
    removed = asyncio.get_running_loop().create_future()

    def on_response(channel, call, response):
        if call.api not in ("heartbeat", "consumer_group_heartbeat") or removed.done():
            return
        group = world.cluster.state.group(call.body.group_id, create=False)
        if group.state_name == "Stable" and len(group.members) > 1 and random.random() < 0.5:
            process = channel.connection.socket.process
            history.log("fault", f"{process.name} is removed from its group")
            history.mark(DISTURBED, process.name)
            history.mark(REMOVED, process.name)
            group.remove(call.body.member_id)
            removed.set_result(None)

    with registered(world.cluster.on_response, on_response):
        await asyncio.wait([removed], timeout=world.faults_end_at - world.now())


async def throttling(world, random):
    """Report a quota violation in responses, and read nothing from their connections meanwhile (KIP-219)."""
    max_seconds = log_uniform(random, 0.05, 4)

    def on_response(channel, call, response):
        if call.api in ("produce", "fetch"):
            seconds = max(0, min(random.uniform(0, max_seconds), world.faults_end_at - world.now()))
            response.throttle_time_ms = int(seconds * 1000)
            channel.muted_until = world.now() + seconds

    with registered(world.cluster.on_response, on_response):
        await fault_period(world, random, f"throttling for up to {max_seconds:.3f} s")


async def transient_errors(world, random):
    probability = random.choice([0.2, 0.6])

    def inject(call):
        if call.api in _TRANSIENT_ERRORS and random.random() < probability:
            return InjectedError(getattr(codes, random.choice(_TRANSIENT_ERRORS[call.api])))
        return None

    with registered(world.cluster.error_sources, inject):
        await fault_period(world, random, "transient errors")


async def slow_replication(world, random):
    probability = random.choice([0.2, 0.6, 1.0])

    def on_response(channel, call, response):
        for topic in response.responses if call.api == "produce" else ():
            for result in topic.partition_responses:
                if not result.error_code and random.random() < probability:
                    name = random.choice(_REPLICATION_ERRORS)
                    world.history.log("fault", f"{topic.name}[{result.index}] responds with {name} instead")
                    result.error_code = getattr(codes, name)
                    result.base_offset = -1

    with registered(world.cluster.on_response, on_response):
        await world.sleep(duration(random))


async def message_size_limit(world, random):
    limit = int(log_uniform(random, 500, 16000))
    state = world.cluster.state
    configs = dict(state.default_configs, **{"max.message.bytes": str(limit)})
    with overridden(state, "default_configs", configs), world.history.during(BATCH_LIMIT, limit):
        await fault_period(world, random, f"max.message.bytes={limit}")


async def request_size_limit(world, random):
    limit = min(int(log_uniform(random, 4500, 16000)), world.cluster.max_request_bytes)
    with overridden(world.cluster, "max_request_bytes", limit), world.history.during(REQUEST_LIMIT, limit):
        await fault_period(world, random, f"socket.request.max.bytes={limit}")


async def _deny(world, random, condition, denied):
    topic = random.choice(list(world.settings.topics))
    error = InjectedError(codes.TOPIC_AUTHORIZATION_FAILED, {topic})
    with registered(world.cluster.error_sources, lambda call: error if call.api in denied else None):
        with world.history.during(condition, topic):
            await fault_period(world, random, f"{condition} on {topic}")


async def write_denied(world, random):
    await _deny(world, random, WRITE_DENIED, ("produce", "add_partitions_to_txn"))


async def read_denied(world, random):
    await _deny(world, random, READ_DENIED, ("fetch", "offset_commit", "txn_offset_commit"))


async def recreated_topic(world, random):
    cluster = world.cluster
    state = cluster.state
    topic = random.choice(list(world.settings.topics))
    world.history.log("fault", f"{topic} is deleted")
    cluster.delete_topic(topic)
    if random.random() < 0.5:
        await world.sleep(duration(random))
    if cluster.state is state:
        world.history.log("fault", f"{topic} is recreated")
        cluster.create_topic(topic)


async def replaced_cluster(world, random):
    """Switch to a new cluster, where other producers already have the first producer ids."""
    cluster = world.cluster
    keeps_addresses = random.random() < 0.5
    world.history.log("fault", f"a new cluster runs at {'the same' if keeps_addresses else 'other'} addresses")
    cluster.replace(keeps_addresses)
    for _ in range(random.randint(0, 4)):
        producer_id = cluster.state.new_producer_id()
        for topic, partition in cluster.partitions():
            for sequence in range(random.randint(0, 12)):
                cluster.append(topic, partition, [b"foreign"], producer_id, 0, sequence)
    await world.sleep(duration(random))


FAULTS = (
    restart,
    dead_host,
    leader_move,
    unclean_election,
    stale_metadata,
    coordinator_move,
    member_removal,
    throttling,
    transient_errors,
    slow_replication,
    message_size_limit,
    request_size_limit,
    write_denied,
    read_denied,
    recreated_topic,
    replaced_cluster,
)
