import pickle
import sys
import traceback

import pytest

from kiel.runtime.stored_errors import reset_traceback


def original_failure() -> Exception:
    try:
        raise ValueError("refused")
    except ValueError as error:
        return error


def raise_again(error: Exception) -> list:
    """Return the function names in the traceback."""
    try:
        raise reset_traceback(error)
    except ValueError as raised:
        assert raised is error
        return [entry[2] for entry in traceback.extract_tb(sys.exc_info()[2])]


@pytest.mark.parametrize("create", [original_failure, ValueError])
def test_traceback_does_not_grow(create):
    error = create()
    assert raise_again(error) == raise_again(error) == raise_again(error)


def test_traceback_keeps_its_origin():
    error = original_failure()
    raise_again(error)
    assert raise_again(error)[-1] == "original_failure"


def test_error_stays_picklable():
    error = original_failure()
    raise_again(error)
    assert pickle.loads(pickle.dumps(error)).args == ("refused",)
