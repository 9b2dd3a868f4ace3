"""A record that process() holds blocks only its key, and an operator can find and skip it."""

import asyncio

import pytest
from tornado import gen

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.skip_operator import Operator
from tests.support.waiting import until


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    for value, key in enumerate([b"a", b"a", b"a", b"b"]):
        kiel_cluster.produce("t", value, key=key)
    return kiel_cluster


def reject_one(value):
    if int(value) == 1:
        raise kiel.Reject("invalid")
    return int(value)


@pytest.mark.parametrize("deserializer", [reject_one, int], ids=["on_error", "on_failure"])
@async_test
async def test_operator_skips_a_held_record(cluster, logbook, deserializer):
    handled = []
    async with await member_of(cluster, deserializer=deserializer) as consumer:
        consumer.process(lambda record: handled.append(reject_one(record.value)), on_failure="hold", max_attempts=1)
        await until(lambda: consumer.health()["held"].get("t", {}).get(0, {}).get("attempts", 0) >= 3)
        assert (sorted(handled), consumer.health()["held"]["t"][0]["offset"]) == ([0, 3], 1)
        assert await Operator(consumer, 1).skip()
        await cluster.caught_up(GROUP, "t")
        assert (sorted(handled), consumer.health()["held"]) == ([0, 2, 3], {})
    logbook.expect("The record is held and retried")
    logbook.expect("as requested with `kiel groups skip`")


@async_test
async def test_bounded_read_raises_instead_of_holding(cluster, logbook):
    async with await member_of(cluster, deserializer=reject_one) as consumer:
        consumer.pause("t")
        bound = asyncio.ensure_future(consumer.stop_at("t"))
        await asyncio.sleep(5)
        consumer.resume("t")
        with pytest.raises(kiel.DeserializationError):
            await consumer.process(lambda record: None)
        bound.cancel()
    logbook.allow("process() stopped")


async def native(release):
    await release


@gen.coroutine
def legacy(release):
    yield release


@pytest.mark.parametrize("wait", [native, legacy])
@async_test
async def test_slow_handler_is_named_and_logged_once(cluster, logbook, wait):
    release = asyncio.Future()
    names = []

    def handle(record):
        names.append(asyncio.current_task().get_name())
        return wait(release) if record.offset == 3 else None

    async with await member_of(cluster) as consumer:
        consumer.process(handle)
        await until(lambda: len(names) == 4)
        await asyncio.sleep(45)
        release.set_result(None)
    assert sorted(names) == ["g t[0]@%d" % offset for offset in range(4)]
    [line] = logbook.expect("t[0] at offset 3 has been running for 30 s, waiting at test_holds.py:")
    assert line.endswith("in " + wait.__name__)
