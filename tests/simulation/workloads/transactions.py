"""Transactional producers that commit and abort during the faults, and commit a fresh transaction after them."""

import asyncio
import contextlib
import contextvars
import functools

import kiel
from tests.simulation import knobs, situations
from tests.simulation.checks.exemptions import MAX_HOLD_SECONDS
from tests.simulation.faults import moments
from tests.simulation.history import ABORTED, COMMITTED, FENCED, OPEN, UNCERTAIN, Transaction
from tests.simulation.process import CallCancelled, supervise
from tests.simulation.request_trace import TRANSACTION_APIS, RequestTrace
from tests.simulation.workloads import producers
from tests.simulation.workloads.record_writer import RecordWriter

TRANSACTIONS = 9
FAVOURED_FAULTS = ("held_request", "held_request", "held_request", "rejected_retry", "restart_in_pipeline")
FAVOURED_FAULTS += (
    "unconfirmed_commit",
    "coordinator_error",
    "coordinator_error",
    "rival_producer",
    *["lost_requests"] * 4,
)
# The first transaction after the faults may still abort, when it finds that its epoch or producer id is stale.
FRESH_ATTEMPTS = 2

BEGIN_CANCELLED = situations.declare("a transaction was cancelled before it had begun")
COMMIT_CANCELLED = situations.declare("abort() reported that a cancelled commit had succeeded")
COMMIT_REPEATED = situations.declare("the outcome of a commit was unknown")
OVERDUE = situations.declare("a transaction neared or outlasted transaction_timeout_ms without a fault")
LATE_RECORD = situations.declare("code from an ended transaction produced during the next one")


class Rollback(Exception):
    """The application aborts its transaction."""


async def run(world):
    RequestTrace(world).start()
    producers.limit_sizes(world)
    names = [f"writer{number}" for number in range(world.random("writers").choice([1, 1, 1, 2]))]
    with knobs.lowered(world.history, world.random("knobs")):
        await asyncio.gather(*(supervise(world, name, functools.partial(write, name)) for name in names))


def record_fencing(process, error):
    if isinstance(error, kiel.FencedError) and not process.has_crashed:
        process.world.history.mark(FENCED, process.name)


class Transactor:
    """Runs a producer's transactions in each of the manual's styles, and records their outcomes in the history."""

    def __init__(self, process, producer):
        self._process = process
        self._producer = producer
        self._history = process.world.history
        random = process.world.random("transaction habits")
        self._manual_share = random.choice([0, 0.5, 1])
        self._cancel_share = random.choice([0, 0, 0.15, 0.4])
        self._mistake_share = random.choice([0, 0, 0.3])
        # (Transaction, a function that produces a record as code that it has left behind)
        self._leftovers = []

    def _is_unlucky(self, probability):
        return not self._process.world.have_faults_ended and self._process.random.random() < probability

    def _maybe_cancel(self):
        if self._is_unlucky(self._cancel_share):
            self._process.cancel_soon(asyncio.current_task())

    def _maybe_cancel_late(self, call):
        """Cancel the caller after its call has completed, but before it resumes."""
        if self._is_unlucky(self._cancel_share):
            task = asyncio.current_task()
            call.add_done_callback(lambda _: task.cancel())
        return call

    def _set_outcome(self, recorded, outcome):
        if not self._process.has_crashed:
            recorded.outcome = outcome
            if recorded.records:
                self._process.log(f"{recorded} is {outcome}")

    async def transact(self, body, *arguments, **options):
        """Run ``body(transaction, writer)`` in ``transaction(*arguments, **options)``. Return whether it committed."""
        process = self._process
        recorded = Transaction(len(self._history.transactions), self._producer.transactional_id, self._history.now())
        self._history.transactions.append(recorded)
        style = self._begin_and_commit if process.random.random() < self._manual_share else self._in_block
        try:
            transaction = self._producer.transaction(*arguments, **options)
            await process.call(style(transaction, recorded, body))
        except Rollback:
            self._set_outcome(recorded, ABORTED)
        except (kiel.KielError, CallCancelled) as error:
            if recorded.outcome == OPEN or isinstance(error, kiel.TransactionAbortedError):
                self._set_outcome(recorded, ABORTED)
            if isinstance(error, kiel.UncertainError):
                self._history.reach(COMMIT_REPEATED)
            record_fencing(process, error)
            process.log_or_raise(error)
        return recorded.outcome == COMMITTED

    async def _in_block(self, transaction, recorded, body):
        self._maybe_cancel()
        async with transaction:
            target = self._process.random.choice([transaction, transaction, self._producer])
            await self._run_body(transaction, target, recorded, body)
        self._set_outcome(recorded, COMMITTED)

    async def _begin_and_commit(self, transaction, recorded, body):
        has_begun = False
        try:
            self._maybe_cancel()
            await self._maybe_cancel_late(transaction.begin())
            has_begun = True
            await self._run_body(transaction, transaction, recorded, body)
            try:
                await self._maybe_cancel_late(transaction.commit())
            except kiel.UncertainError:
                self._history.reach(COMMIT_REPEATED)
                await transaction.commit()
            self._set_outcome(recorded, COMMITTED)
        except asyncio.CancelledError:
            if not has_begun:
                self._history.reach(BEGIN_CANCELLED)
            await self._learn_outcome(transaction, recorded)
            raise
        except Rollback, kiel.KielError:
            await transaction.abort()
            raise

    async def _learn_outcome(self, transaction, recorded):
        """Manual: "It waits for a pending commit and reports the outcome"."""
        try:
            await transaction.abort()
        except kiel.UsageError:
            self._history.reach(COMMIT_CANCELLED)
            self._set_outcome(recorded, COMMITTED)
        else:
            self._set_outcome(recorded, ABORTED)

    async def _run_body(self, transaction, target, recorded, body):
        writer = RecordWriter(self._process, target, recorded)
        await self._make_mistakes()
        if self._is_unlucky(self._mistake_share):
            produce = functools.partial(writer.produce, list(self._process.world.settings.topics)[-1], is_small=True)
            self._leftovers.append((recorded, functools.partial(contextvars.copy_context().run, produce)))
        await body(transaction, writer)
        self._set_outcome(recorded, UNCERTAIN)
        self._maybe_cancel()

    async def _make_mistakes(self):
        """Neither mistake may affect the open transaction."""
        while self._leftovers:
            recorded, produce = self._leftovers.pop()
            if recorded.outcome == ABORTED:
                self._history.reach(LATE_RECORD)
                with contextlib.suppress(kiel.UsageError):
                    produce()
        if self._is_unlucky(self._mistake_share / 3):
            with contextlib.suppress(kiel.UsageError):
                await self._producer.transaction().begin()
                self._history.violate("overlapping transactions", f"{self._process.name} has begun a second one")


async def write(transactional_id, process):
    world = process.world
    random = process.random
    producer = await producers.connect_producer(process, transactional_id=transactional_id)
    transactor = Transactor(process, producer)
    topics = producers.choose_topics(process)
    has_bulk_writes = random.random() < 0.4

    async def write_some(transaction, writer):
        for _ in range(random.randint(1, 2)):
            writer.produce_some(topics)
            if random.random() < 0.04:
                writer.produce_invalid(random.choice(topics))
            if random.random() < 0.5:
                await writer.wait()
            elif random.random() < 0.5:
                # The transaction may then end while requests are in flight.
                await world.sleep(random.uniform(0, 4 * world.network.latency))
            elif random.random() < 0.5:
                await moments.aim(world, random, ("produce", *TRANSACTION_APIS), process, seconds=0.1)
            if random.random() < 0.4:
                await producers.pause(process, TRANSACTIONS)
        if random.random() < 0.25:
            raise Rollback()

    async def write_fresh(transaction, writer):
        producers.produce_fresh(process, writer, topics)
        if has_bulk_writes:
            writer.produce_many(topics[0], 4, is_small=True, may_break=False)

    async def write_slowly(transaction, writer):
        await write_fresh(transaction, writer)
        await asyncio.sleep(world.settings.producer["transaction_timeout_ms"] / 1000 * random.uniform(0.85, 1.5))
        world.history.reach(OVERDUE)

    async def commit_fresh():
        for _ in range(FRESH_ATTEMPTS):
            if await transactor.transact(write_fresh):
                return
        world.history.violate("no recovery", f"{process.name} cannot commit a transaction after the faults")

    while not world.have_faults_ended:
        await transactor.transact(write_some)
        if random.random() < 0.8:
            await producers.pause(process, 2 * TRANSACTIONS)
    await world.recovery()
    await commit_fresh()
    if random.random() < 0.3:
        # From then on, no fault explains a FencedError.
        await asyncio.sleep(MAX_HOLD_SECONDS)
        await transactor.transact(write_slowly)
        await commit_fresh()
    producers.check_buffer_is_empty(process, producer)
