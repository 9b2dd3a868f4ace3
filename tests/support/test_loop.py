"""on_loop reports the real outcome of a test."""

import pytest
from tornado import gen

from tests.support.loop import on_loop


@pytest.mark.parametrize("outcome", [pytest.fail.Exception, pytest.skip.Exception, RuntimeError])
@pytest.mark.parametrize("moments", [0, 1])
def test_on_loop_propagates_fail_skip_and_error_from_nested_coroutine(outcome, moments):
    @gen.coroutine
    def step():
        for _ in range(moments):
            yield gen.moment
        raise outcome("the reason")

    @on_loop()
    def inner():
        yield step()

    with pytest.raises(outcome, match="the reason"):
        inner()
