"""Transactional producers that commit and abort during the faults, and commit a fresh transaction after them."""

import asyncio
import functools

import kiel
from tests.simulation.history import ABORTED, COMMITTED, FENCED, OPEN, UNCERTAIN, Transaction
from tests.simulation.process import CallCancelled, supervise
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads import producers
from tests.simulation.workloads.record_writer import RecordWriter

TRANSACTIONS = 9
FAVOURED_FAULTS = ("held_request", "held_request", "held_request", "rejected_retry", "restart_in_pipeline")
# The first transaction after the faults may still abort, when it finds that its epoch or producer id is stale.
FRESH_ATTEMPTS = 2


class Rollback(Exception):
    """The application aborts its transaction."""


async def run(world):
    RequestTrace(world).start()
    names = [f"writer{number}" for number in range(world.random("writers").choice([1, 1, 1, 2]))]
    await asyncio.gather(*(supervise(world, name, functools.partial(write, name)) for name in names))


def record_fencing(process, error):
    if isinstance(error, kiel.FencedError) and not process.has_crashed:
        process.world.history.mark(FENCED, process.name)


async def transact(process, producer, body, consumer=None):
    """Run ``body(writer)`` in a transaction, and record its outcome in the history. Return whether it committed."""
    history = process.world.history
    recorded = Transaction(len(history.transactions), producer.transactional_id, history.now())
    history.transactions.append(recorded)

    def set_outcome(outcome):
        if not process.has_crashed:
            recorded.outcome = outcome
            if recorded.records:
                process.log(f"{recorded} is {outcome}")

    async def block():
        async with producer.transaction(consumer) as transaction:
            await body(RecordWriter(process, transaction, recorded))
            set_outcome(UNCERTAIN)
        set_outcome(COMMITTED)

    try:
        await process.call(block())
    except Rollback:
        set_outcome(ABORTED)
    except (kiel.KielError, CallCancelled) as error:
        if recorded.outcome == OPEN or isinstance(error, kiel.TransactionAbortedError):
            set_outcome(ABORTED)
        record_fencing(process, error)
        process.log_or_raise(error)
    return recorded.outcome == COMMITTED


async def write(transactional_id, process):
    world = process.world
    random = process.random
    producer = await producers.connect_producer(process, transactional_id=transactional_id)
    topics = producers.choose_topics(process)

    async def write_some(writer):
        for _ in range(random.randint(1, 2)):
            writer.produce_some(topics)
            if random.random() < 0.04:
                writer.produce_invalid(random.choice(topics))
            if random.random() < 0.5:
                await writer.wait()
            elif random.random() < 0.5:
                # The transaction may then end while requests are in flight.
                await world.sleep(random.uniform(0, 4 * world.network.latency))
            if random.random() < 0.4:
                await producers.pause(process, TRANSACTIONS)
        if random.random() < 0.25:
            raise Rollback()

    async def write_fresh(writer):
        producers.produce_fresh(process, writer, topics)

    while not world.have_faults_ended:
        await transact(process, producer, write_some)
        await producers.pause(process, 2 * TRANSACTIONS)
    await world.recovery()
    for _ in range(FRESH_ATTEMPTS):
        if await transact(process, producer, write_fresh):
            return
    world.history.violate("no recovery", f"{process.name} cannot commit a transaction after the faults")
