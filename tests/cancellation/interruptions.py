"""The ways to cancel a call, and an event loop that triggers them at an exact iteration."""

import asyncio
import selectors

# A timeout this long expires only through SteppedLoop.expire().
MANUAL_TIMEOUT = 10**7


class _Selector(selectors.DefaultSelector):
    """asyncio calls select() once per iteration, so counting there needs no busy task."""

    countdown = 0
    action = None

    def select(self, timeout=None):
        if self.action is not None:
            self.countdown -= 1
            if self.countdown <= 0:
                action = self.action
                self.action = None
                timeout = 0
                action()
        return super().select(timeout)


class SteppedLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self._steps = _Selector()
        self._timers = {}
        self.expire = None
        super().__init__(self._steps)

    def after_iterations(self, count, action):
        """Call `action` between two iterations. None cancels the previous action."""
        self._steps.countdown = count
        self._steps.action = action

    def call_at(self, when, callback, *args, **options):
        def run():
            del self._timers[run]
            callback(*args)

        timer = super().call_at(when, run, **options)
        self._timers[run] = timer, callback, args
        if when - self.time() > MANUAL_TIMEOUT / 2:
            self.expire = run
        return timer

    def ready_callbacks(self):
        return list(self._ready)

    def pending_timers(self):
        self._timers = {key: entry for key, entry in self._timers.items() if not entry[0].cancelled()}
        return [(callback, args) for _, callback, args in self._timers.values()]


# Each cancellation method awaits start(), appends the result to `received` as application code would see it, and
# passes a function that cancels the call to `arm`.


async def by_cancel(start, received, arm):
    future = asyncio.ensure_future(start())
    arm(future.cancel)
    received.append(await future)


async def by_wait_for(start, received, arm):
    loop = asyncio.get_running_loop()
    timeout = [MANUAL_TIMEOUT]
    loop.expire = lambda: timeout.append(0)
    call = start()
    arm(lambda: loop.expire())
    received.append(await asyncio.wait_for(call, timeout[-1]))


async def by_gather(start, received, arm):
    gathered = asyncio.gather(start())
    arm(gathered.cancel)
    received.extend(await gathered)


async def by_timeout(start, received, arm):
    async with asyncio.timeout(MANUAL_TIMEOUT):
        call = start()
        arm(asyncio.get_running_loop().expire)
        received.append(await call)
        # A cancellation that is already requested has to arrive inside the block.
        await asyncio.sleep(0)


class _SiblingError(Exception):
    """Makes a TaskGroup cancel its other tasks."""


async def by_task_group(start, received, arm):
    should_fail = asyncio.Event()

    async def sibling():
        await should_fail.wait()
        raise _SiblingError

    async def caller():
        # The failure takes two iterations to reach this task.
        arm(should_fail.set)
        try:
            received.append(await start())
        finally:
            should_fail.set()

    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(sibling())
            group.create_task(caller())
    except Exception as failures:
        for error in failures.exceptions:
            if not isinstance(error, _SiblingError):
                raise error from None


CANCELLATIONS = {"cancel": by_cancel, "wait_for": by_wait_for, "gather": by_gather}
if hasattr(asyncio, "TaskGroup"):
    CANCELLATIONS.update(timeout=by_timeout, task_group=by_task_group)
