"""Waits for the moments at which a fault, or a call of an application, does most harm. Clients are mostly idle."""

import asyncio
import collections

from tests.simulation import consumer_events as events
from tests.simulation import request_log, situations
from tests.simulation.checks.commits import DELAYED_READ
from tests.simulation.faults.scope import registered
from tests.simulation.history import FAULT
from tests.simulation.process import MAX_ITERATIONS
from tests.simulation.world import log_uniform

# A fault starts anyway if the moment that it waits for has not come by then.
WAIT_SECONDS = 3
MAX_DELAY_SECONDS = 3
MAX_LINGER_SECONDS = 1.2
# How often a request that any client sends all the time counts as a moment
ROUTINE_SHARE = 0.1
READ_APIS = ("fetch", "offset", "offset_for_leader_epoch")

# Phases of a request
IN_FLIGHT = "in flight"
UNANSWERED = "applied but unanswered"
ANSWERED = "just answered"
PHASES = (IN_FLIGHT, UNANSWERED, UNANSWERED, ANSWERED)

_DELAYED = {
    IN_FLIGHT: situations.declare("a fault or a call was aimed at a delayed request"),
    UNANSWERED: situations.declare("a fault or a call was aimed at a request whose response was late"),
}

# `call` and `response` are None while the request is in flight. The phase lasts until the time `ends_at`.
Moment = collections.namedtuple("Moment", "process api phase connection call response ends_at")


async def iterations(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def first(world, hooks, select, seconds=None):
    """Return the first result of `select` that is not None. `hooks` call it.

    Returns None after `seconds`, or by default after WAIT_SECONDS or at the end of the faults.
    """
    found = asyncio.get_running_loop().create_future()

    def hook(*arguments):
        result = None if found.done() else select(*arguments)
        if result is not None:
            found.set_result(result)

    if seconds is None:
        seconds = max(0, min(WAIT_SECONDS, world.faults_end_at - world.now()))
    with registered(hooks, hook):
        await asyncio.wait([found], timeout=seconds)
    return found.result() if found.done() else None


async def aim(world, random, apis=None, process=None, phase=None, seconds=None):
    """Wait until a request is in one of the PHASES, and return that Moment, or None after `seconds`.

    The request is one of `apis` from `process`. By default, it is of any process and of a random half of the APIs, and
    seldom a routine one. In a run with faults, and until they end, the request or its response is mostly delayed. The
    client can then learn of what the caller does next before it gets the response.
    """
    phase = phase or random.choice(PHASES)
    is_chosen = collections.defaultdict(lambda: random.random() < 0.5)

    def select(connection, api, is_routine, call=None, response=None):
        sender = connection.socket.process
        if process not in (None, sender) or not connection.is_open:
            return None
        if not (api in apis if apis else is_chosen[api] and (not is_routine or random.random() < ROUTINE_SHARE)):
            return None
        ends_at = world.now() + world.network.latency
        may_delay = world.settings.faults and (api in READ_APIS or not world.settings.is_mild)
        if phase != ANSWERED and may_delay and not world.have_faults_ended and random.random() < 0.8:
            ends_at = _delay(world, random, connection, api, phase)
        return Moment(sender, api, phase, connection, call, response, ends_at)

    def on_request(connection, api):
        return select(connection, api, api in request_log.PERIODIC_APIS)

    def on_response(channel, call, response):
        return select(channel.connection, call.api, not request_log.has_news(call, response), call, response)

    hook = (world.network.on_request, on_request) if phase == IN_FLIGHT else (world.cluster.on_response, on_response)
    moment = await first(world, *hook, seconds)
    if moment:
        if phase == ANSWERED:
            await asyncio.sleep(world.network.latency)
        await iterations(random.randrange(MAX_ITERATIONS))
    return moment


def _delay(world, random, connection, api, phase):
    """Hold back a connection's requests or responses, mostly for less than the timeout. Return when that ends."""
    longest = min(MAX_DELAY_SECONDS, 1.2 * world.settings.client["request_timeout_ms"] / 1000)
    seconds = log_uniform(random, 4 * world.network.latency, longest) if random.random() < 0.4 else None
    pipe = connection.requests if phase == IN_FLIGHT else connection.responses
    pipe.hold(world.now() + (seconds or random.uniform(0, longest)))
    world.history.log("fault", f"{connection.name} {api}: {phase} until {pipe.held_until:.3f}")
    is_read = api in READ_APIS and bool(world.history.consumer_events)
    world.history.begin(FAULT, DELAYED_READ if is_read else "delay").end = pipe.held_until
    world.history.reach(_DELAYED[phase])
    return pipe.held_until


def partition_of(world, random, moment):
    """Return a partition whose records or offsets a response carries, or None."""
    found = []
    if moment.response is not None and moment.api == "fetch":
        names = world.cluster.state.names_by_id()
        for topic in moment.response.responses:
            name = topic.topic or names.get(topic.topic_id)
            found += [(name, each.partition_index) for each in topic.partitions if each.records]
    elif moment.response is not None and moment.api == "offset_for_leader_epoch":
        found = [(topic.topic, each.partition) for topic in moment.response.topics for each in topic.partitions]
    elif moment.response is not None and moment.api in ("offset", "offset_commit"):
        found = [(topic.name, each.partition_index) for topic in moment.response.topics for each in topic.partitions]
    elif moment.response is not None and moment.api == "offset_fetch":
        group = moment.response.groups[0] if moment.response.groups else moment.response
        found = [(topic.name, each.partition_index) for topic in group.topics for each in topic.partitions]
    return random.choice(found) if found else None


async def step_of_an_application(world, random):
    """Wait until a consuming application has a batch, or gains or revokes a partition, and mostly keep it in that step.

    Returns the process and the partition, or None for both.
    """
    kinds = random.choice([[events.DELIVERED], [events.DELIVERED], [events.STARTED, events.REVOKED, events.SOUGHT]])

    def select(process, event):
        if event.kind not in kinds:
            return None
        if random.random() < 0.8:
            process.lingers_until = world.now() + random.uniform(0, MAX_LINGER_SECONDS)
        return process, event.tp

    return await first(world, world.on_consumer_event, select) or (None, None)


async def request_in_flight(world, random):
    """Wait until any request is in flight or has just completed."""
    await first(world, world.network.on_request, lambda *_: True, max(0, world.faults_end_at - world.now()))
    await world.sleep(random.uniform(0, 3 * world.network.latency))
