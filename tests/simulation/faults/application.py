"""Faults of the applications."""


def _some_process(world, random):
    """Return a list of one running process, or of none."""
    running = [process for process in world.processes if not (process.stopping.done() or process.is_frozen)]
    if world.busy_process in running and random.random() < 0.7:
        return [world.busy_process]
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


async def freeze(world, random):
    """Freeze a process, mostly for longer than its session timeout."""
    session_seconds = world.settings.consumer["session_timeout_ms"] / 1000
    for process in _some_process(world, random):
        await process.freeze(session_seconds * random.uniform(0.7, 1.8))


FAULTS = (cancellation, close, crash, freeze)
