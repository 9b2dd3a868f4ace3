"""The faults that a seed chooses from.

A fault is a coroutine function of the World and a random number generator. It causes one occurrence, and undoes that
before it returns. ``World.sleep`` ends every occurrence when the fault period ends.
"""

import asyncio

from tests.simulation.faults import application, broker, network, producing
from tests.simulation.faults.scope import registered
from tests.simulation.history import FAULT
from tests.simulation.world import log_uniform

FAULTS = {fault.__name__: fault for module in (network, broker, application, producing) for fault in module.FAULTS}
# These apply only to the workloads that list them as favoured, because the others have no guarantee under them.
OPTIONAL_FAULTS = ("unclean_election", "freeze", "member_removal")
OPTIONAL_FAULTS += tuple(fault.__name__ for fault in producing.FAULTS)


async def repeat(world, name):
    """Cause a fault at random times until the fault period ends."""
    random = world.random(name)
    mean_pause = world.faults_end_at * log_uniform(random, 0.05, 0.5)
    while True:
        await world.sleep(random.expovariate(1 / mean_pause))
        if random.random() < 0.6:
            await _request_in_flight(world, random)
        if world.have_faults_ended:
            return
        with world.history.during(FAULT, name):
            await FAULTS[name](world, random)


async def _request_in_flight(world, random):
    """Wait until a request is in flight or has just completed. Clients are idle at most other times."""
    sent = asyncio.get_running_loop().create_future()
    with registered(world.network.on_request, lambda *_: sent.done() or sent.set_result(None)):
        await asyncio.wait([sent], timeout=max(0, world.faults_end_at - world.now()))
    await world.sleep(random.uniform(0, 3 * world.network.latency))
