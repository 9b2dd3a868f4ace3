"""Faults after which a broker still responds, but is the wrong one to ask. They need a long fault period."""

import contextlib
import functools

from kiel.protocol import response_codes
from kiel.protocol.coordinator import GROUP
from tests.simulation.broker import PORT
from tests.simulation.checks.wrong_broker import ISOLATED, MISROUTED, STALL_APIS, STALLED_AT
from tests.simulation.faults.broker import elect_successors, rejoin
from tests.simulation.faults.scope import duration, registered
from tests.simulation.history import STALE_SESSION, UNLISTED
from tests.simulation.isolated_view import IsolatedView

# A client that sends no further request for this long has stopped waiting for the broker.
PAUSE_SECONDS = 2.5


async def isolated_broker(world, random):
    """A broker loses its controller. The cluster replaces it, and it never learns of that."""
    cluster = world.cluster
    state = cluster.state
    if len(state.live_brokers()) < 2 or world.settings.producer.get("required_acks", -1) != -1:
        # Manual: "keeps accepting records, and discards them when it rejoins"
        return
    broker = _busy_broker(state, random)
    isolate(world, broker, random)
    view = broker.view
    with _stalls_noted(world, ISOLATED, lambda connection: connection.channel.broker.view is view):
        with registered(cluster.on_response, functools.partial(_note_stale_answer, world)):
            await world.sleep(duration(random) if random.random() < 0.3 else world.faults_end_at)
    if cluster.state is state and broker.view is view:
        world.history.log("fault", f"broker {broker.node_id} reaches its controller again")
        rejoin(cluster, broker)


def isolate(world, broker, random):
    cluster = world.cluster
    world.history.log("fault", f"broker {broker.node_id} is isolated")
    broker.view = IsolatedView(broker)
    cluster.fence_broker(broker)
    state = cluster.state
    successors = [each.node_id for each in state.live_brokers()]
    elect_successors(cluster, broker, successors, random)
    # Kafka also moves the coordinator of a group that no member has joined yet.
    for name in world.settings.group_configs:
        if successors and state.coordinator_id(GROUP, name) == broker.node_id:
            state.coordinators[GROUP, name] = successors[0]


def _note_stale_answer(world, channel, call, response):
    """Mark the responses of an isolated broker that a client cannot tell from correct ones."""
    view = channel.broker.view
    if view is None:
        return
    process = channel.connection.socket.process.name
    if call.api == "heartbeat" and not response.error_code:
        world.history.mark(STALE_SESSION, process)
    elif call.api == "metadata":
        for topic in response.topics:
            for index in range(len(topic.partitions), len(world.cluster.state.topics.get(topic.name, ()))):
                world.history.mark(UNLISTED, index)


async def misrouted_name(world, random):
    """For a while, a broker's name leads to another broker. The connections from that time keep doing so."""
    network = world.network
    live = world.cluster.state.live_brokers()
    if len(live) < 2:
        return
    named = _busy_broker(world.cluster.state, random)
    reached = random.choice([each for each in live if each is not named])

    def is_misrouted(connection):
        return connection.address == (named.host, PORT) and connection.channel.broker is reached

    with misrouted(world, named, reached):
        await world.sleep(duration(random))
    with _stalls_noted(world, MISROUTED, is_misrouted):
        while any(map(is_misrouted, network.connections)) and not world.have_faults_ended:
            await world.sleep(1)
    for connection in list(filter(is_misrouted, network.connections)):
        connection.reset()


@contextlib.contextmanager
def misrouted(world, named, reached):
    world.history.log("fault", f"the name of broker {named.node_id} leads to broker {reached.node_id}")
    world.network.aliases[named.host, PORT] = reached.host, PORT
    for channel in list(named.channels):
        channel.connection.reset()
    yield
    world.history.log("fault", f"the name of broker {named.node_id} is correct again")
    del world.network.aliases[named.host, PORT]


def _busy_broker(state, random):
    live = state.live_brokers()
    return random.choice([each for each in live for _ in each.channels] or live)


@contextlib.contextmanager
def _stalls_noted(world, cause, is_wrong):
    """Note how long each wrong connection repeats requests that make no progress."""
    stalls = {}  # {(Connection, API): (its Condition, the time of the latest response)}

    def on_response(channel, call, response):
        key = channel.connection, call.api
        stall, _ = stalls.pop(key, (None, None))
        if call.api not in STALL_APIS or not is_wrong(channel.connection) or _has_progress(cause, call, response):
            return
        if stall is None:
            stall = world.history.begin(STALLED_AT, (cause, channel.connection.name, call.api))
            stall.end = stall.start
        stalls[key] = stall, world.now()

    def on_request(connection, api):
        if (connection, api) in stalls:
            stall, responded_at = stalls[connection, api]
            if world.now() > responded_at + PAUSE_SECONDS:
                del stalls[connection, api]
            else:
                stall.end = world.now()

    with registered(world.cluster.on_response, on_response), registered(world.network.on_request, on_request):
        yield


def _has_progress(cause, call, response):
    if cause == ISOLATED and call.api in ("fetch", "share_fetch"):
        return any(each.records for topic in response.responses for each in topic.partitions)
    return not response_codes.has_error(response)


FAULTS = (isolated_broker, misrouted_name)
