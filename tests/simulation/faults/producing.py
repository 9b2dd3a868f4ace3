"""Faults that wait for a moment at which a producer or a transaction has state, which random times rarely hit."""

import asyncio
import contextlib
import weakref

import kiel
from kiel.protocol.produce import BatchIndexAndErrorMessage
from kiel.testing.state import batch_format
from kiel.testing.state.errors import InjectedError, codes
from tests.simulation.faults import application, moments
from tests.simulation.faults.scope import fault_period, overridden, registered
from tests.simulation.history import KEY_REQUIRED, STATE_EXPIRED, STATE_LOST, WRITE_DENIED
from tests.simulation.process import Process
from tests.simulation.request_trace import TRANSACTION_APIS

# A fault ends if the moment that it waits for has not come by then.
WAIT_SECONDS = 4
# A leader can return these for a batch that it has appended.
ERRORS_AFTER_APPEND = ("NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT", "KAFKA_STORAGE_ERROR", "UNKNOWN_SERVER_ERROR")

# The connections that _next_request has returned
_targets = weakref.WeakSet()


async def _until(world, hooks, select):
    return await moments.first(world, hooks, select, max(0, min(WAIT_SECONDS, world.faults_end_at - world.now())))


async def _next_request(world, *apis):
    """Return the connection of the next request of these APIs, which is still in flight."""

    def select(connection, api):
        # Two faults cannot hold one connection.
        if api not in apis or connection in _targets:
            return None
        _targets.add(connection)
        return connection

    return await _until(world, world.network.on_request, select)


async def _next_call(world, *apis, process=None):
    """Return the next Call of these APIs that a broker handles, from any process or the given one."""

    def select(channel, call, response):
        return call if call.api in apis and process in (None, channel.connection.socket.process) else None

    return await _until(world, world.cluster.on_response, select)


async def _pipelined_request(world):
    """Return the connection of the next produce request that follows another in flight."""
    last_sent_at = {}

    def select(connection, api):
        if api == "produce":
            if world.now() - last_sent_at.get(connection, -1) < world.network.latency / 2:
                return connection
            last_sent_at[connection] = world.now()
        return None

    return await _until(world, world.network.on_request, select)


@contextlib.contextmanager
def _held(world, connection):
    """Keep a connection's requests from its broker, like a stalled proxy, and deliver them afterwards."""
    frames = []
    world.history.log("fault", f"{connection.name} is held back")
    with overridden(connection.channel, "receive", frames.append):
        yield
    world.history.log("fault", f"{connection.name} is released")
    for frame in frames:
        connection.channel.receive(frame)


async def held_request(world, random):
    """Hold a transaction's request until that has ended. Release it in the next one, or while the producer is idle."""
    apis = random.choice([TRANSACTION_APIS, ("end_txn",), ("produce",), TRANSACTION_APIS[:2]])
    connection = await _next_request(world, *apis)
    if connection is None:
        return
    process = connection.socket.process
    with _held(world, connection):
        # Otherwise the request times out.
        if random.random() < 0.8:
            connection.reset(delivers_requests=True)
        await _next_call(world, "end_txn", process=process)
        if random.random() < 0.5:
            await _next_call(world, "produce", "txn_offset_commit", process=process)
        else:
            await world.sleep(random.uniform(0, 0.4))


async def lost_requests(world, random):
    """Lose a request or its response, and often the requests with which the producer recovers.

    The application may cancel its calls just before, so that no retry reveals what happened.
    """
    process = None
    is_explicit = world.settings.kafka != "4"
    apis = random.choice([("end_txn", "txn_offset_commit"), ("produce",)] + [TRANSACTION_APIS[:2]] * 2 * is_explicit)
    for _ in range(random.randint(1, 3)):
        moment = await moments.aim(world, random, apis, process, random.choice([moments.IN_FLIGHT, moments.UNANSWERED]))
        if moment is None:
            return
        process = world.busy_process = moment.process
        if random.random() < 0.5:
            await application.cancellation(world, random)
        world.history.log("fault", f"{moment.connection.name} {moment.api}: reset")
        moment.connection.reset(delivers_requests=random.random() < 0.5)
        apis = random.choice([("init_producer_id",), ("init_producer_id", *TRANSACTION_APIS)])


@contextlib.contextmanager
def _non_retriable_errors(world):
    with contextlib.ExitStack() as stack:
        for topic in world.settings.topics:
            stack.enter_context(world.history.during(WRITE_DENIED, topic))
        yield


async def _reject_next_batches(world, process, random):
    error = InjectedError(codes.TOPIC_AUTHORIZATION_FAILED)
    world.history.log("fault", "writes are denied until the next produce request")
    with registered(world.cluster.error_sources, lambda call: error if call.api == "produce" else None):
        with _non_retriable_errors(world):
            await _next_call(world, "produce", process=process)
    for _ in range(random.randint(0, 3)):
        await _next_call(world, "produce", process=process)


async def rejected_retry(world, random):
    """Reject the retry of a batch for good. Its first attempt is already stored, or arrives after a newer batch."""
    connection = await _next_request(world, "produce")
    if connection is None:
        return
    with _held(world, connection) if random.random() < 0.6 else contextlib.nullcontext():
        connection.reset(delivers_requests=True)
        await world.sleep(2 * world.network.latency)
        await _reject_next_batches(world, connection.socket.process, random)


async def error_after_append(world, random):
    """Store a request's batches but report an error, and reject their retry for good."""
    name = random.choice(ERRORS_AFTER_APPEND)

    def replace(channel, call, response):
        results = (
            [each for topic in response.responses for each in topic.partition_responses]
            if call.api == "produce"
            else ()
        )
        if not results or any(each.error_code for each in results):
            return None
        world.history.log("fault", f"{channel.connection.name} gets {name} instead")
        for each in results:
            each.error_code = getattr(codes, name)
            each.base_offset = -1
        return channel.connection.socket.process

    process = await _until(world, world.cluster.on_response, replace)
    if process is not None:
        await _reject_next_batches(world, process, random)


async def restart_in_pipeline(world, random):
    """A broker stores pipelined batches, and restarts before it responds. It then recognizes only the last."""
    connection = await _pipelined_request(world)
    if connection is None:
        return
    cluster = world.cluster
    broker = connection.channel.broker
    connection.loses_responses = True
    await world.sleep(random.uniform(1, 4) * world.network.latency)
    connection.reset()
    if broker.is_up:
        world.history.log("fault", f"broker {broker.node_id} restarts")
        cluster.stop_broker(broker)
        cluster.start_broker(broker)
        for topic, partition in cluster.partitions():
            if cluster.state.topics[topic][partition] == broker.node_id:
                cluster.state.log(topic, partition).reload_producers()


async def expiry_in_pipeline(world, random):
    """A broker rejects a pipelined batch and expires its producer state, so it accepts the next despite the gap."""
    connection = await _pipelined_request(world)
    if connection is None:
        return
    loses_responses = random.random() < 0.6

    def reject(call):
        if call.api != "produce" or call.connection != connection.socket.number or rejected:
            return None
        rejected.append(call)
        connection.loses_responses |= loses_responses
        for topic in call.body.topic_data:
            for data in topic.partition_data:
                if world.cluster.state.has_partition(topic.name, data.index):
                    world.history.log("fault", f"the producer state of {topic.name}[{data.index}] expires")
                    world.cluster.state.log(topic.name, data.index).producers.clear()
                    # A producer that searches the log for its batch then finds another in its place.
                    world.cluster.append(topic.name, data.index, [b"foreign"])
                    world.history.mark(STATE_EXPIRED, (topic.name, data.index))
                    world.history.mark(STATE_LOST, topic.name)
        return InjectedError(codes.NOT_ENOUGH_REPLICAS)

    rejected = []
    with registered(world.cluster.error_sources, reject):
        await world.sleep(4 * world.network.latency)
    if loses_responses:
        connection.reset()


async def rejected_offsets(world, random):
    """Reject the offsets of a transaction with records, which aborts it after they were all acknowledged."""
    if await _next_call(world, "produce") and world.cluster.state.transactional_ids:
        error = InjectedError(codes.TRANSACTION_ABORTABLE)
        world.history.log("fault", "the next transactional offset commit is rejected")
        with registered(world.cluster.error_sources, lambda call: error if call.api == "txn_offset_commit" else None):
            await _next_call(world, "txn_offset_commit")


async def eviction_in_commit(world, random):
    """Remove a member whose offsets are pending, and stall its EndTxn until the next owner has asked for them."""
    commit = await _next_call(world, "txn_offset_commit") if world.cluster.state.transactional_ids else None
    if commit is None:
        return
    transactional_id = commit.body.transactional_id
    error = InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS)

    def stall(call):
        return error if call.api == "end_txn" and call.body.transactional_id == transactional_id else None

    world.history.log("fault", f"{transactional_id} is removed from its group, and its EndTxn stalls")
    world.cluster.state.group(commit.body.group_id, create=False).remove(commit.body.member_id)
    with registered(world.cluster.error_sources, stall):
        await _next_call(world, "offset_fetch")
        await world.sleep(random.uniform(0, 0.2))


async def unconfirmed_commit(world, random):
    """Fail EndTxn until the producer reports an unknown outcome. The coordinator may have acted on it."""
    has_effect = random.random() < 0.5
    error = InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS)

    def inject(call):
        return error if call.api == "end_txn" and not has_effect else None

    def on_response(channel, call, response):
        if call.api == "end_txn" and has_effect:
            channel.connection.reset()

    world.history.log("fault", f"EndTxn {'loses its response' if has_effect else 'is rejected'}")
    with registered(world.cluster.error_sources, inject), registered(world.cluster.on_response, on_response):
        await _next_call(world, "end_txn")
        await world.sleep(world.settings.client["api_timeout_ms"] / 1000 * random.uniform(1, 1.5))


async def rival_producer(world, random):
    """Fence a producer while it waits for a response, which is then lost. Its process is named after its id."""
    apis = random.choice([("end_txn",), TRANSACTION_APIS])
    moment = await moments.aim(world, random, apis, phase=random.choice([moments.IN_FLIGHT, *[moments.UNANSWERED] * 2]))
    if moment is None:
        return
    transactional_id = moment.process.name.partition(".")[0]
    moment.connection.responses.clear()
    moment.connection.loses_responses = True
    rival = Process(world, f"rival.{len(world.processes)}")
    rival.start(lambda process: process.connect(kiel.Producer, transactional_id=transactional_id))
    await asyncio.wait([rival.task])
    moment.connection.reset()


async def coordinator_error(world, random):
    """Answer one of a transaction's requests with UNKNOWN_SERVER_ERROR. An EndTxn may have taken effect."""
    api = random.choice(["end_txn"] * 3 + list(TRANSACTION_APIS))
    error = InjectedError(codes.UNKNOWN_SERVER_ERROR)

    def replace(channel, call, response):
        if call.api != api or response.error_code:
            return None
        response.error_code = error.code
        return call

    world.history.log("fault", f"the next {api} gets UNKNOWN_SERVER_ERROR")
    if api == "end_txn" and random.random() < 0.7:
        await _until(world, world.cluster.on_response, replace)
    else:
        with registered(world.cluster.error_sources, lambda call: error if call.api == api else None):
            await _next_call(world, api)


async def compacted_topic(world, random):
    """Reject batches that have a record without a key, and name those records (KIP-467, Kafka 2.4)."""
    if not world.settings.has_record_batches:
        return
    name = random.choice(list(world.settings.topics))
    state = world.cluster.state

    def on_response(channel, call, response):
        for topic, results in zip(call.body.topic_data, response.responses) if call.api == "produce" else ():
            for data, result in zip(topic.partition_data, results.partition_responses):
                if result.error_code == codes.INVALID_RECORD:
                    rows = batch_format.rows(*batch_format.parse(data.records.tobytes()))
                    result.record_errors = [
                        BatchIndexAndErrorMessage(batch_index=index, batch_index_error_message="no key")
                        for index, row in enumerate(rows)
                        if row[2] is None
                    ]

    state.topic_configs[name] = {"cleanup.policy": "compact"}
    with registered(world.cluster.on_response, on_response), world.history.during(KEY_REQUIRED, name):
        await fault_period(world, random, f"{name} is compacted")
    state.topic_configs.pop(name, None)


FAULTS = (
    held_request,
    rejected_retry,
    restart_in_pipeline,
    expiry_in_pipeline,
    rejected_offsets,
    eviction_in_commit,
    unconfirmed_commit,
    compacted_topic,
    lost_requests,
    error_after_append,
    coordinator_error,
    rival_producer,
)
