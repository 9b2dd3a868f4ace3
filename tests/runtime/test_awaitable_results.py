"""An awaitable returned by a callback is either awaited or rejected."""

from concurrent.futures import Future as ExecutorFuture

import pytest
from tornado.concurrent import Future

from kiel.exc import ConfigurationError
from kiel.runtime import awaitable_results
from tests.support.loop import on_loop


@pytest.mark.parametrize("kind", [Future, ExecutorFuture])
@on_loop()
def test_future_result_is_awaitable_but_rejected_from_sync_callbacks(kind):
    result = kind()
    with pytest.raises(ConfigurationError, match="partitioner"):
        awaitable_results.refuse_awaitable("partitioner", result)
    awaited = awaitable_results.as_future(result)
    assert isinstance(awaited, Future) and not awaited.done()
    result.set_result(7)
    assert (yield awaited) == 7


@pytest.mark.parametrize("value", [None, [1], {"a": 1}, Future])
def test_non_awaitable_callback_result_is_returned_unchanged(value):
    assert awaitable_results.refuse_generator("f", awaitable_results.refuse_awaitable("f", value)) is value


def test_generator_callback_result_raises_configuration_error():
    with pytest.raises(ConfigurationError, match="handler.*gen.coroutine"):
        awaitable_results.refuse_generator("handler", (each for each in [1]))
