"""Errors go from one process to another, and can be copied: each kind, with all that it says."""

import copy
import pickle

import pytest
import six

from kiel import Record, exc

RECORD = Record("t", 0, 1, 2, "create", b"k", b"v", [])
MADE_UP = {
    "record": RECORD,
    "code": 3,
    "retriable": True,
    "partitions": {("t", 0)},
    "partition": 0,
    "offset": 1,
    "buffer_bytes": 1000,
    "unsent_count": 2,
    "failures": 5,
    "cause": ValueError(six.u("\xe4")),
    "results": {"t": exc.KielError(six.u("\xe4")), ("t", 0): None},
}


class Stubborn(Exception):
    """It can't be made from its args, as many of applications can't."""

    def __init__(self, one, other):
        super(Stubborn, self).__init__("%s, %s" % (one, other))


def made(name):
    kind = getattr(exc, name)
    code = getattr(kind.__init__, "__code__", None)
    if code is None:
        return kind("x")
    needed = code.co_varnames[1 : code.co_argcount - len(kind.__init__.__defaults__ or ())]
    return kind(*[MADE_UP.get(each, "x") for each in needed])


@pytest.mark.parametrize("name", exc.__all__)
@pytest.mark.parametrize("way", [lambda error: pickle.loads(pickle.dumps(error, 2)), copy.copy, copy.deepcopy])
def test_an_error_arrives_as_it_was(name, way):
    error = made(name)
    arrived = way(error)
    assert type(arrived) is type(error) and str(arrived) == str(error)
    assert {key: repr(value) for key, value in vars(arrived).items()} == {
        key: repr(value) for key, value in vars(error).items()
    }


def test_a_cause_that_cannot_be_pickled_arrives_as_its_text():
    error = exc.ProduceError("t", 0, Stubborn("a", "b"))
    arrived = pickle.loads(pickle.dumps(error))
    assert str(arrived) == str(error) and str(arrived.cause) == "Stubborn: a, b"
    assert copy.copy(error).cause is error.cause
