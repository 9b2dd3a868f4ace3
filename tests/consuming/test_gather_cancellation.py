"""kiel recognizes asyncio.gather by its internals. These tests check them, and the fallback for when they change."""

import asyncio
import types

import pytest

from kiel.runtime import handover as handover_module
from kiel.runtime.handover import Handover


@pytest.fixture(params=[True, False], ids=["recognized", "fallback"])
def can_recognize(request, monkeypatch):
    monkeypatch.setattr(handover_module, "CAN_RECOGNIZE", request.param)
    return request.param


def handover(returned):
    future = Handover()
    future.give_back = lambda: returned.append("batch")
    return future


def test_this_python_has_the_expected_gather_internals():
    assert handover_module.CAN_RECOGNIZE

    async def main():
        assert asyncio.current_task()._must_cancel is False

    asyncio.run(main())


@pytest.mark.parametrize(
    "change",
    [{"gather": print}, {"gather": asyncio.wait}, {"_GatheringFuture": asyncio.Future}],
    ids=["builtin", "no callback", "no class"],
)
def test_changed_gather_implementation_is_not_recognized(change):
    assert not handover_module.has_known_internals(types.SimpleNamespace(**{**vars(asyncio.tasks), **change}))


@pytest.mark.parametrize("is_gathered", [False, True])
@pytest.mark.parametrize("iterations", range(8))
def test_cancelled_caller_either_receives_batch_or_gives_it_back(can_recognize, is_gathered, iterations):
    async def main():
        outcomes = []
        future = handover(outcomes)
        other = asyncio.Future()

        async def receive():
            outcomes.append(await (asyncio.gather(future, other) if is_gathered else future))

        task = asyncio.ensure_future(receive())
        await asyncio.sleep(0)
        future.set_result("batch")
        for iteration in range(iterations):
            if iteration == 2:
                other.set_result(None)
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        assert len(outcomes) == 1 and future.is_returned == task.cancelled()

    asyncio.run(main())


@pytest.mark.parametrize("iterations", range(5))
def test_cancelled_caller_of_gather_either_receives_error_or_gives_its_record_back(iterations):
    async def main():
        outcomes = []
        future = handover(outcomes)

        async def receive():
            with pytest.raises(ValueError):
                await asyncio.gather(future)
            outcomes.append("error")

        task = asyncio.ensure_future(receive())
        await asyncio.sleep(0)
        future.set_exception(ValueError())
        for _ in range(iterations):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        assert ("batch" if task.cancelled() else "error") in outcomes

    asyncio.run(main())


def test_cancelling_completed_future_gives_batch_back_only_in_fallback(can_recognize):
    async def main():
        returned = []
        future = handover(returned)
        future.set_result("batch")
        future.cancel()
        assert returned == ([] if can_recognize else ["batch"])

    asyncio.run(main())


@pytest.mark.parametrize("count", [0, 1])
def test_has_pending_cancellation_falls_back_to_task_cancelling(count):
    task = types.SimpleNamespace(cancelling=lambda: count)
    assert handover_module.has_pending_cancellation(task) is bool(count)
