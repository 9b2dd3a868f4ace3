"""A program that handles every record and never fails gets each record once, however it uses its batch.

A program combines a consumer, a way to call it, a way to use the batch, and a place where that work runs.
"""

import asyncio
import contextvars
import datetime
import functools
import itertools

import msgspec
import pytest
from tornado import gen

import kiel
from tests.programs import servers
from tests.programs.servers import BROKERS, GROUP, ZK_HOSTS
from tests.simulation.process import Process
from tests.support.own_group import OwnGroupConsumer

TOPIC = servers.OUTPUT  # it has one partition
BATCH_SIZE = 4
STEP_SECONDS = 0.004

CONSUMERS = {
    "single": functools.partial(kiel.SingleConsumer, BROKERS, auto_offset_reset="earliest"),
    "managed": functools.partial(kiel.ManagedConsumer, BROKERS, GROUP, [TOPIC]),
    "share": functools.partial(kiel.ShareConsumer, BROKERS, GROUP, [TOPIC]),
    "grouped": functools.partial(kiel.GroupedConsumer, BROKERS, GROUP, ZK_HOSTS),
    "own group": functools.partial(OwnGroupConsumer, BROKERS, GROUP, ZK_HOSTS, auto_offset_reset="earliest"),
}


# -- ways to call


def direct(consume):
    return consume()


@gen.coroutine
def gen_wrapper(consume):
    return (yield consume())


async def native_wrapper(consume):
    return await consume()


def with_timeout(consume):
    return gen.with_timeout(datetime.timedelta(minutes=10), consume())


def own_task(consume):
    return asyncio.create_task(native_wrapper(consume))


async def gathered_wrapper(consume):
    return (await asyncio.gather(native_wrapper(consume)))[0]


CALLS = direct, gen_wrapper, native_wrapper, with_timeout, own_task, gathered_wrapper


# -- ways to use a batch. Each yields where a real program would wait for I/O.


def plain_loop(batch, handled):
    for value in batch:
        yield handled.append(value)


def backwards(batch, handled):
    yield from plain_loop(reversed(batch), handled)


def sorted_in_place(batch, handled):
    batch.sort(reverse=True)
    yield from plain_loop(batch, handled)


def kept_generator(batch, handled):
    valid = (value for value in batch if value >= 0)
    yield
    yield from plain_loop(valid, handled)


def chunks(batch, handled):
    for chunk in itertools.batched(batch, 3, strict=False):
        yield handled.extend(chunk)


def indexes(batch, handled):
    for index in range(len(batch)):
        yield handled.append(batch[index])


def any_within_loop(batch, handled):
    for value in batch:
        assert any(each >= 0 for each in batch)
        yield handled.append(value)


def any_then_loop(batch, handled):
    if any(each >= 0 for each in batch):
        yield from plain_loop(batch, handled)


def checked_then_compiled(batch, handled):
    if batch:
        yield handled.extend(msgspec.convert(batch, list[int]))


USES = (
    plain_loop,
    backwards,
    sorted_in_place,
    kept_generator,
    chunks,
    indexes,
    any_within_loop,
    any_then_loop,
    checked_then_compiled,
)


# -- places. Each returns when the program makes its next call, with the work that is still running.


async def inline(steps, _=None):
    for _ in steps:
        await asyncio.sleep(STEP_SECONDS)


async def beside_optional_task(steps, batch, is_first, is_cancelled):
    async def optional():
        if not is_first:
            await asyncio.sleep(STEP_SECONDS / 2)
        list(batch)
        raise asyncio.CancelledError() if is_cancelled else ConnectionError()

    both = [optional(), inline(steps)]
    await asyncio.gather(*(both if is_first else reversed(both)), return_exceptions=True)


async def background_task(steps, _):
    task = asyncio.create_task(inline(steps))
    await asyncio.sleep(STEP_SECONDS / 2)
    return task


async def unyielded_coroutine(steps, _):
    @gen.coroutine
    def handle():
        for _ in steps:
            yield gen.sleep(STEP_SECONDS)

    return handle()


async def background_callbacks(steps, _):
    """Like a thread, which the simulation cannot run, these have no task and none of the caller's context."""
    loop = asyncio.get_running_loop()
    finished = asyncio.Future()

    def step():
        if next(steps, finished) is finished:
            finished.set_result(None)
        else:
            loop.call_later(STEP_SECONDS, step)

    loop.call_soon(step, context=contextvars.Context())
    await asyncio.sleep(STEP_SECONDS / 2)
    return finished


PLACES = (
    inline,
    functools.partial(beside_optional_task, is_first=True, is_cancelled=False),
    functools.partial(beside_optional_task, is_first=False, is_cancelled=False),
    functools.partial(beside_optional_task, is_first=False, is_cancelled=True),
    background_task,
    unyielded_coroutine,
    background_callbacks,
)


async def run_programs(world, kind, call):
    """The programs take turns with one consumer, so that each also follows another's batch."""
    programs = list(itertools.product(USES, PLACES))
    count = len(programs) * BATCH_SIZE
    world.cluster.state.features["share.version"] = 1
    # The call for the last record ends the last program's batch.
    world.cluster.append(TOPIC, 0, [b"%d" % number for number in range(count + 1)])
    async with CONSUMERS[kind](max_poll_records=BATCH_SIZE) as consumer:
        consume = consumer.consume if kind == "share" else functools.partial(consumer.consume, TOPIC)

        async def next_batch():
            # Unlike len(), this is not a use of the list.
            while not list.__len__(batch := await call(consume)):
                assert world.now() - began < 60
            return batch

        began = world.now()
        handled = []
        running = []
        for first, (use, place) in zip(itertools.count(0, BATCH_SIZE), programs):
            batch = await next_batch()
            assert list.copy(batch) == list(range(first, first + BATCH_SIZE)), (use, place)
            running.append(await place(use(batch, handled), batch))
        assert await next_batch() == [count]
        await asyncio.gather(*filter(None, running))
        assert sorted(handled) == list(range(count))
        metrics = consumer.metrics()
        assert metrics["consumed"][TOPIC][0]["records"] == count + 1
        if kind == "share":
            assert not metrics["acknowledgements"]["released"]
        else:
            assert metrics["consumed"][TOPIC][0]["fetches"] == 1


@pytest.mark.parametrize("call", CALLS, ids=lambda call: call.__name__)
@pytest.mark.parametrize("kind", CONSUMERS)
def test_correct_program_gets_no_repeat_no_extra_fetch_and_no_warning(logbook, kind, call):
    async def main(world):
        process = Process(world, "application")
        world.processes.append(process)
        await process.run(asyncio.ensure_future, run_programs(world, kind, call))

    servers.simulate(main)
    assert not logbook.lines()
