"""A simulated application process: its clients, its shutdown or crash, and its restart."""

import asyncio
import contextvars
import itertools

import kiel
from tests.simulation.cluster import BOOTSTRAP
from tests.simulation.history import CLOSE_EXPIRED, CLOSING, DISTURBED, FROZEN, LATE_JOIN, STARTED
from tests.simulation.virtual_loop import current_process

# A close() may exceed its timeout by this much.
CLOSE_GRACE_SECONDS = 2.0
# With less time than this, close() may be unable to commit.
GRACEFUL_CLOSE_MS = 2000
# A client needs at most this many iterations to react to a call or a response.
MAX_ITERATIONS = 10


class CallCancelled(Exception):
    """A fault cancelled the call that the application was waiting for."""


class InjectedFailure(kiel.KielError):
    """An application's callback fails on purpose, so kiel may log it with its traceback."""


class Process:
    """``calls`` are the pending Futures that a fault may cancel. ``timers`` are all that the process has set.

    A fault may ask the application to stay in its current step until the time ``lingers_until``. ``granted`` are
    the partitions that its consumer group has assigned to it.
    """

    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.random = world.random(name)
        self.has_crashed = False
        self.is_frozen = False
        self.lingers_until = 0.0
        self.granted = set()
        self.postponed = []
        self.calls = []
        self.timers = []
        self.stopping = asyncio.get_running_loop().create_future()
        self.task = None
        self._created_at = world.now()
        self._clients = []
        self._context = contextvars.Context()
        self._context.run(current_process.set, self)

    def log(self, text):
        if not self.has_crashed:
            self.world.history.log(self.name, text)

    # For workloads

    def create(self, client_class, *args, **settings):
        if self.stopping.done():
            raise kiel.ClosedError("the process is stopping")
        client = client_class(BOOTSTRAP, *args, **self.world.settings.client, **settings)
        self._clients.append(client)
        return client

    async def connect(self, client_class, *args, **settings):
        client = self.create(client_class, *args, **settings)
        await self.call(client.connect())
        return client

    async def call(self, awaitable):
        """Await in a task that a fault may cancel, which raises CallCancelled here."""

        async def wait():
            self.calls.append(task)
            try:
                return await awaitable
            finally:
                self.calls.remove(task)

        task = asyncio.ensure_future(wait())
        await asyncio.wait([task])
        if task.cancelled():
            raise CallCancelled()
        return task.result()

    def cancel_soon(self, call):
        """Cancel a call after a random number of iterations, counted from now or from one of the next responses."""
        loop = asyncio.get_running_loop()

        def count_down(count):
            if count:
                loop.call_soon(count_down, count - 1)
            elif not self.is_frozen:
                self.cancel(call)

        round_trips = self.random.choice([0, 0, 0, 1, 1, 2, 3])
        iterations = self.random.randrange(MAX_ITERATIONS * (1 + round_trips))
        network = self.world.network
        network.call_at(self.world.now() + 2 * round_trips * network.latency, count_down, iterations)

    # For faults

    def run(self, function, *arguments):
        """Call `function` as this process, so that the client's reaction is attributed to it."""
        return self._context.copy().run(function, *arguments)

    def cancel(self, call):
        """Cancel one of ``calls`` in this process's context, so that the client's reaction is attributed to it."""
        if self._context.run(call.cancel):
            self.log("cancels a call")

    def close(self, timeout_ms):
        """Close the clients while the application is still using them."""
        if not self.stopping.done():
            self.log(f"close(timeout_ms={timeout_ms})")
            self.world.history.begin(CLOSING, self.name)
            self.world.history.begin(CLOSE_EXPIRED, self.name).start += timeout_ms / 1000
            if timeout_ms < GRACEFUL_CLOSE_MS:
                self.world.history.mark(DISTURBED, self.name)
            self.stopping.set_result(timeout_ms)

    async def freeze(self, seconds):
        """Run none of the process's code for a while, as in a long garbage collection or a suspended machine."""
        history = self.world.history
        self.log("freezes")
        with history.during(FROZEN, self.name), history.during(DISTURBED, self.name):
            self.is_frozen = True
            await self.world.sleep(seconds)
            self.is_frozen = False
        self.log("thaws")
        if self.random.random() < 0.5:
            # The process reads its sockets before its timers run.
            await asyncio.sleep(0)
        asyncio.get_running_loop().run_postponed(self)

    def crash(self):
        """Disconnect the process permanently. Its clients are then closed, but the checks ignore their results."""
        self.log("crashes")
        self.has_crashed = True
        for connection in list(self.world.network.connections):
            if connection.socket.process is self:
                connection.reset(delivers_requests=self.random.random() < 0.7)
        self.close(1)

    # Lifecycle

    def start(self, main):
        self.world.processes.append(self)
        self.world.history.mark(STARTED, self.name)
        self.task = self._context.run(asyncio.ensure_future, self._run(main))

    async def _run(self, main):
        """Return whether the application finished its work."""
        running = asyncio.ensure_future(self._run_main(main))
        timeout_ms = await self.stopping
        for client in reversed(self._clients):
            await self._close_client(client, timeout_ms)
        has_finished = await running
        self._clients.clear()
        return has_finished and not self.has_crashed

    async def _run_main(self, main):
        try:
            await main(self)
            return not self.stopping.done()
        except (kiel.KielError, CallCancelled) as error:
            self.check_error(error)
            self.log(f"exits after {error!r}")
            return False
        finally:
            self.close(10000)

    async def _close_client(self, client, timeout_ms):
        started = self.world.now()
        # A second close() waits for the first, which has its own timeout.
        is_first = not getattr(client, "closing", False)
        try:
            await client.close(timeout_ms=timeout_ms)
        except kiel.KielError as error:
            self.log(f"close() raised {error!r}")
        elapsed = self.world.now() - started
        was_frozen = self.name in self.world.history.subjects(FROZEN, started, self.world.now())
        if elapsed > timeout_ms / 1000 + CLOSE_GRACE_SECONDS and is_first and not was_frozen:
            self.world.history.violate("slow close", f"{self.name}: close({timeout_ms}) took {elapsed:.1f} s")

    def check_error(self, error):
        """Report a usage or configuration error as a violation, since the workloads use the clients as documented."""
        if isinstance(error, (kiel.UsageError, kiel.ConfigurationError)) and not self.stopping.done():
            self.world.history.violate("unexpected error", f"{self.name}: {error!r}")

    def log_or_raise(self, error):
        """Log an error after which the application retries, or raise it if it must end the process."""
        if self.stopping.done() or isinstance(error, kiel.FencedError):
            raise error
        self.check_error(error)
        self.log(f"continues after {error!r}")
        if self._is_fenced_by_late_join(error):
            self.close(10000)

    def _is_fenced_by_late_join(self, error):
        """Manual: it "fences the member as a duplicate would. Close the consumer and create a new one"."""
        late = self.world.history.subjects(LATE_JOIN, self._created_at, self.world.now())
        return getattr(error, "name", None) == "FENCED_INSTANCE_ID" and self.name.partition(".")[0] in late


async def supervise(world, name, main):
    """Run ``main(process)`` in new processes until it finishes. A successor may overlap a predecessor's close()."""
    for number in itertools.count(1):
        process = Process(world, f"{name}.{number}")
        process.start(main)
        await asyncio.shield(process.stopping)
        if world.have_faults_ended or process.random.random() < 0.7:
            if await asyncio.shield(process.task):
                return
        await asyncio.sleep(process.random.uniform(0.05, 1.0))
