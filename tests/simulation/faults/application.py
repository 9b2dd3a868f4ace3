"""Faults of the applications."""


def _some_process(world, random):
    """Return a list of one running process, or of none."""
    running = [process for process in world.processes if not process.stopping.done()]
    return random.sample(running, min(1, len(running)))


async def cancellation(world, random):
    for process in _some_process(world, random):
        for call in list(process.calls):
            if random.random() < 0.7:
                process.cancel(call)


async def close(world, random):
    for process in _some_process(world, random):
        process.close(random.choice([1, 100, 2000, 10000]))


async def crash(world, random):
    for process in _some_process(world, random):
        process.crash()


FAULTS = (cancellation, close, crash)
