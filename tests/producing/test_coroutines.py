"""A delegating coroutine treats yielded generators as ``yield from`` does."""

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import futures
from kiel.producing.coroutines import delegating
from tests.support.loop import on_loop
from tests.support.waiting import failure


def nested(depth, awaited, unwound):
    try:
        result = yield (nested(depth - 1, awaited, unwound) if depth else awaited)
    finally:
        unwound.append(depth)
    raise gen.Return(result + 1)


@on_loop()
def test_completed_futures_need_no_iteration():
    unwound = []
    assert delegating(nested)(3, futures.resolved(10), unwound).result() == 14
    assert unwound == [0, 1, 2, 3]
    yield gen.moment


@on_loop()
def test_all_levels_resume_in_one_iteration():
    awaited = Future()
    unwound = []
    seen = []
    running = delegating(nested)(5, awaited, unwound)
    awaited.set_result(10)
    while not running.done():
        seen.append(len(unwound))
        yield gen.moment
    assert running.result() == 16 and set(seen) == {0}


@pytest.mark.parametrize("is_early", [True, False])
@on_loop()
def test_error_passes_through_every_level(is_early):
    awaited = Future()
    unwound = []
    error = KeyError("missing")
    if is_early:
        awaited.set_exception(error)
    running = delegating(nested)(2, awaited, unwound)
    futures.reject(awaited, error)
    assert (yield failure(running)) is error and unwound == [0, 1, 2]


@on_loop()
def test_caller_continues_after_catching_an_error():
    def failing():
        yield gen.moment
        raise KeyError("missing")

    def returning_nothing():
        yield futures.resolved("unused")

    @delegating
    def caller():
        with pytest.raises(KeyError):
            yield failing()
        raise gen.Return([(yield returning_nothing()), (yield futures.resolved("next"))])

    assert (yield caller()) == [None, "next"]
