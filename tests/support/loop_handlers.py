"""A handler and waits for the tests of consume_until_closed()."""

from tornado import gen

import kiel
from tests.support.clients import member_of
from tests.support.waiting import until


class Handler:
    """Awaits ``step(value)``. ``calls`` has every value, and ``finished`` those whose step succeeded."""

    def __init__(self, step=lambda value: None):
        self._step = step
        self.calls = []
        self.finished = []

    @gen.coroutine
    def __call__(self, value):
        self.calls.append(value)
        waiting = self._step(value)
        if waiting is not None:
            yield waiting
        self.finished.append(value)

    def reaching(self, value):
        return until(lambda: value in self.calls)


def failing_at(failing_value, times=float("inf")):
    def step(value):
        if value == failing_value and handler.calls.count(value) <= times:
            raise OSError("the database is unavailable")

    handler = Handler(step)
    return handler


def slow_from(first, seconds):
    return Handler(lambda value: gen.sleep(seconds) if value >= first else None)


def shut_down(*parts, **options):
    """A finished Future starts the shutdown, as a signal would."""
    return gen.convert_yielded(kiel.run_until_stopped(gen.sleep(0), *parts, **options))


@gen.coroutine
def committed_offset(cluster):
    reader = yield member_of(cluster, autocommit=False)
    offsets = yield reader.committed("t")
    yield reader.close()
    return offsets[0]
