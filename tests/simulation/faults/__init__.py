"""The faults that a seed chooses from.

A fault is a coroutine function of the World and a random number generator. It causes one occurrence, and undoes that
before it returns. ``World.sleep`` ends every occurrence when the fault period ends.
"""

from tests.simulation.faults import application, broker, consuming, moments, network, producing, wrong_broker
from tests.simulation.history import FAULT
from tests.simulation.world import log_uniform

_MODULES = (network, broker, application, producing, consuming, wrong_broker)
FAULTS = {fault.__name__: fault for module in _MODULES for fault in module.FAULTS}
# These apply only to the workloads that list them, because the others have no guarantee under them.
OPTIONAL_FAULTS = ("unclean_election", "freeze", "member_removal")
OPTIONAL_FAULTS += tuple(fault.__name__ for fault in producing.FAULTS + consuming.FAULTS)
# settings.py draws these separately, because they need several brokers, and long timeouts or a long fault period.
OPTIONAL_FAULTS += ("dead_host", "isolated_broker", "misrouted_name")
# These often recur while a consumer is still recovering from them.
_BURSTY_FAULTS = ("unclean_election", "leader_move", "retention", "cancellation")


async def repeat(world, name):
    """Cause a fault until the fault period ends: at random times, and at the steps of requests and applications."""
    random = world.random(name)
    mean_pause = world.faults_end_at * log_uniform(random, 0.05, 0.5)
    is_burst = False
    while True:
        await world.sleep(0 if is_burst else random.expovariate(1 / mean_pause))
        world.busy_process, world.busy_partition = await _next_moment(world, random)
        if world.have_faults_ended:
            return
        with world.history.during(FAULT, name):
            for callback in list(world.on_fault):
                callback(name)
            await FAULTS[name](world, random)
        is_burst = name in _BURSTY_FAULTS and bool(world.history.consumer_events) and random.random() < 0.6


async def _next_moment(world, random):
    """Return the process and the partition that the moment concerns. Either may be None."""
    has_consumers = bool(world.history.consumer_events)
    if has_consumers and random.random() < 0.35:
        return await moments.step_of_an_application(world, random)
    is_read = has_consumers and random.random() < 0.3
    if is_read or random.random() < 0.55:
        moment = await moments.aim(world, random, moments.READ_APIS if is_read else None)
        if moment:
            return moment.process, moments.partition_of(world, random, moment) if has_consumers else None
    elif random.random() < 0.6:
        await moments.request_in_flight(world, random)
    return None, None
