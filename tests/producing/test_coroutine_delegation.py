"""A delegating coroutine treats yielded generators as ``yield from`` does."""

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import futures
from kiel.futures import delegating
from tests.support.loop import on_loop
from tests.support.waiting import failure


def nested(depth, awaited, unwound):
    try:
        result = yield (nested(depth - 1, awaited, unwound) if depth else awaited)
    finally:
        unwound.append(depth)
    raise gen.Return(result + 1)


@on_loop()
def test_completed_future_resolves_without_event_loop_iteration():
    unwound = []
    assert delegating(nested)(3, futures.resolved(10), unwound).result() == 14
    assert unwound == [0, 1, 2, 3]
    yield gen.moment


@on_loop()
def test_nested_generators_resume_in_one_event_loop_iteration():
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
def test_error_propagates_through_nested_generators(is_early):
    awaited = Future()
    unwound = []
    error = KeyError("missing")
    if is_early:
        awaited.set_exception(error)
    running = delegating(nested)(2, awaited, unwound)
    futures.reject(awaited, error)
    assert (yield failure(running)) is error and unwound == [0, 1, 2]


@on_loop()
def test_caller_continues_after_catching_error_from_nested_generator():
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
