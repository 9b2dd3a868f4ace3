"""Waits for the moments at which a fault does most harm. Clients are idle at most other times."""

import asyncio

from tests.simulation.faults.scope import registered
from tests.simulation.process import MAX_ITERATIONS

# A fault starts anyway if the moment that it waits for has not come by then.
WAIT_SECONDS = 3


async def iterations(count):
    for _ in range(count):
        await asyncio.sleep(0)


async def request_in_flight(world, random):
    """Wait until any request is in flight or has just completed."""
    sent = asyncio.get_running_loop().create_future()
    with registered(world.network.on_request, lambda *_: sent.done() or sent.set_result(None)):
        await asyncio.wait([sent], timeout=max(0, world.faults_end_at - world.now()))
    await world.sleep(random.uniform(0, 3 * world.network.latency))


async def step_of_a_client(world, random):
    """Wait until a few iterations after a client has sent a request, or has received a response.

    Each API that the run has used is equally likely, so that fetches and heartbeats do not crowd out the rare ones.
    A client checks its state when a response arrives, and sends the request that this guards some iterations later.
    Returns the client's process, or None.
    """
    network = world.network
    api = random.choice(sorted(network.used_apis) or ["metadata"])
    is_response = random.random() < 0.7
    found = asyncio.get_running_loop().create_future()

    def on_request(connection, sent_api):
        if sent_api == api and not found.done():
            found.set_result(connection)

    def on_response(channel, call, response):
        on_request(channel.connection, call.api)

    hook = (world.cluster.on_response, on_response) if is_response else (network.on_request, on_request)
    with registered(*hook):
        await asyncio.wait([found], timeout=max(0, min(WAIT_SECONDS, world.faults_end_at - world.now())))
    if found.done():
        if is_response:
            await world.sleep(network.latency)
        await iterations(random.randrange(MAX_ITERATIONS))
        return found.result().socket.process
    return None
