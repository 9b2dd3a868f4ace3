"""Every kiel exception can be pickled and copied with its message and attributes."""

import copy
import pickle

import pytest

from kiel import Record, exc

RECORD = Record("t", 0, 1, 2, "create", b"k", b"v", [])
SAMPLE_ARGUMENTS = {
    "record": RECORD,
    "code": 3,
    "retriable": True,
    "partitions": {("t", 0)},
    "partition": 0,
    "offset": 1,
    "buffer_bytes": 1000,
    "unsent_count": 2,
    "failures": 5,
    "count": 2,
    "cause": ValueError("\xe4"),
    "results": {"t": exc.KielError("\xe4"), ("t", 0): None},
}


class UnpicklableError(Exception):
    """Like many application exceptions, this one cannot be reconstructed from its ``args``."""

    def __init__(self, one, other):
        super().__init__("%s, %s" % (one, other))


def make_error(name):
    error_class = getattr(exc, name)
    code = getattr(error_class.__init__, "__code__", None)
    if code is None:
        return error_class("x")
    required = code.co_varnames[1 : code.co_argcount - len(error_class.__init__.__defaults__ or ())]
    return error_class(*[SAMPLE_ARGUMENTS.get(each, "x") for each in required])


@pytest.mark.parametrize("name", exc.__all__)
@pytest.mark.parametrize("clone", [lambda error: pickle.loads(pickle.dumps(error, 2)), copy.copy, copy.deepcopy])
def test_exception_survives_pickle_and_copy_unchanged(name, clone):
    error = make_error(name)
    restored = clone(error)
    assert type(restored) is type(error) and str(restored) == str(error)
    assert {key: repr(value) for key, value in vars(restored).items()} == {
        key: repr(value) for key, value in vars(error).items()
    }


def test_unpicklable_cause_is_pickled_as_its_message():
    error = exc.ProduceError("t", 0, UnpicklableError("a", "b"))
    restored = pickle.loads(pickle.dumps(error))
    assert str(restored) == str(error) and str(restored.cause) == "UnpicklableError: a, b"
    assert copy.copy(error).cause is error.cause
