"""An operator skips the records that a group is stuck at, and mistypes some offsets, while members come and go."""

import argparse
import asyncio
import functools
import io

import kiel
from kiel.cli.commands.group_skip import RangeSkipCommand, RequestStore, SkipCommand
from kiel.cli.commands.group_skip_range import RecordCopies
from kiel.runtime import clock
from tests.simulation import situations
from tests.simulation.checks.skips import SKIPS, SkipRun
from tests.simulation.history import record_id
from tests.simulation.process import BOOTSTRAP, InjectedFailure, supervise
from tests.simulation.workloads import groups
from tests.simulation.workloads.groups import GROUP, INPUT

TOPICS = (INPUT,)
FAULTS = ("close", "crash", "freeze", "coordinator_move", "leader_move", "member_removal", "lost_responses", "restart")
RECORDS_PER_PARTITION = 8
LOCK_SECONDS = 3

situations.logged("a member skipped a record on request", "as requested with `kiel groups skip`")


class Unavailable(ConnectionError, InjectedFailure):
    pass


class Locked(InjectedFailure):
    """An outage that kiel cannot recognize, such as a locked database."""


class NotedCopies(RecordCopies):
    """Notes the offsets instead of printing their records."""

    def __init__(self, file):
        super().__init__(file)
        self.printed = set()

    def print(self, offsets):
        new = self.unprinted.keys() & offsets
        self.printed.update(new)
        for offset in new:
            del self.unprinted[offset]
        return len(new)


async def run(world):
    random = world.random("skips")
    partitions = range(world.settings.topics[INPUT])
    records = [each for number in partitions for each in world.cluster.feed(INPUT, number, RECORDS_PER_PARTITION)]
    # The operator skips the first two. Only a range may include the third, which recovers afterwards.
    *bad, delayed = random.sample(records, 3)
    failing = {each.id for each in (*bad, delayed)}
    # A valid record behind each bad one fails for a while, so that it is in the range.
    behind = {(each.partition, each.offset + 2) for each in bad}
    locked = {each.id for each in records if (each.partition, each.offset) in behind} - failing
    locked_until = {}
    skips = SkipRun(records, set(failing), set(), set(), set(), locked, {})
    world.history.mark(SKIPS, skips)
    style = random.choice([_hold, _loop, _process])

    def attempt(number):
        if number in failing:
            raise (Unavailable if style is _process else InjectedFailure)("invalid")
        if number in locked and clock.now() < locked_until.setdefault(number, clock.now() + LOCK_SECONDS):
            raise (Unavailable if style is _process else Locked)("locked")
        return number

    async def operate():
        finished = asyncio.Event()
        # A range skips no outage error, which is what process() retries without limit.
        operator = functools.partial(_operate, skips, bad, finished, style is not _process)
        await asyncio.gather(supervise(world, "operator", operator), recover(finished))

    async def recover(finished):
        await world.recovery()
        failing.discard(delayed.id)
        while not _has_caught_up(world, records):
            await asyncio.sleep(1)
        finished.set()

    async def member(name, finished, process):
        consumer, running = await style(process, attempt, skips.handled)
        await _until(finished, process.stopping, running)
        await consumer.close()
        await running

    await groups.run_members(world, operate(), member, lambda: True)


async def _until(event, *others):
    waiting = asyncio.ensure_future(event.wait())
    await asyncio.wait([waiting, *others], return_when=asyncio.FIRST_COMPLETED)
    waiting.cancel()


def _has_caught_up(world, records):
    return all(_committed(world, each.partition) > each.offset for each in records)


def _committed(world, partition):
    group = world.cluster.state.group(GROUP, create=False)
    stored = None if group is None else group.offsets.get((INPUT, partition))
    return 0 if stored is None else stored[0]


async def _hold(process, attempt, handled):
    consumer = await groups.connect_consumer(process, TOPICS, deserializer=lambda data: attempt(record_id(data)))
    return consumer, kiel.consume_until_closed(consumer, INPUT, handled.add)


async def _loop(process, attempt, handled):
    async def handle(numbers):
        await groups.work(process)
        handled.update([attempt(each) for each in numbers])

    consumer = await groups.connect_consumer(process, TOPICS, deserializer=record_id)
    return consumer, kiel.consume_until_closed(consumer, INPUT, handle, batch=True)


async def _process(process, attempt, handled):
    async def handle(record):
        await groups.work(process)
        handled.add(attempt(record.value))

    consumer = await groups.connect_consumer(process, TOPICS, deserializer=record_id)
    return consumer, asyncio.ensure_future(consumer.process(handle, outage_errors=Unavailable, on_failure="raise"))


async def _operate(skips, bad, finished, uses_ranges, process):
    """Request each bad record until the group has passed it, and sometimes the valid one behind it instead."""
    world = process.world
    admin = await process.connect(kiel.Admin)
    while not (finished.is_set() or process.stopping.done()):
        await asyncio.sleep(process.random.uniform(0, 2))
        remaining = [each for each in bad if each.offset >= _committed(world, each.partition)]
        if not remaining:
            continue
        record = min(remaining, key=lambda each: each.offset)
        if uses_ranges and process.random.random() < 0.5:
            await _skip_range(process, admin, skips, record)
            continue
        following = [
            each for each in skips.records if (each.partition, each.offset - 1) == (record.partition, record.offset)
        ]
        is_valid = following and following[0].id not in skips.invalid | skips.locked
        if is_valid and not skips.requested and process.random.random() < 0.5:
            record = following[0]
        skips.requested.add(record.id)
        try:
            process.log(await _skip(process, admin, record))
            skips.reported.add(record.id)
        except kiel.KielError as error:
            process.log(f"cannot skip r{record.id}: {error}")


async def _skip(process, admin, record):
    tp = INPUT, record.partition
    settings = dict(process.world.settings.client, brokers=BOOTSTRAP)
    args = argparse.Namespace(group=GROUP, workers_stopped=False, offset_storage="kafka")
    async with RequestStore(GROUP, tp, settings) as store:
        command = SkipCommand(args, admin, store, settings, tp, record.offset)
        return await command.skip(await command.read_record())


async def _skip_range(process, admin, skips, first):
    """Request `first` and up to three records behind it."""
    tp = INPUT, first.partition
    offsets = range(first.offset, first.offset + 4)
    ids = {each.offset: each.id for each in skips.records if each.partition == tp[1] and each.offset in offsets}
    skips.requested.update(ids.values())
    settings = dict(process.world.settings.client, brokers=BOOTSTRAP)
    args = argparse.Namespace(group=GROUP, yes=True, workers_stopped=False, offset_storage="kafka")
    try:
        with io.BytesIO() as file:
            copies = NotedCopies(file)
            async with RequestStore(GROUP, tp, settings) as store:
                command = RangeSkipCommand(args, admin, store, settings, tp, first.offset, max(ids), copies)
                last = await command.show_and_confirm()
                for each in ids.values():
                    skips.shown.setdefault(each, set()).add(command.error_class)
                process.log(await command.skip(last))
        skips.reported.update(ids[offset] for offset in copies.printed)
    except kiel.KielError as error:
        process.log(f"cannot skip the range from r{first.id}: {error}")
