"""How applications wrap a consume call, and how their pass over its batch ends: docs/consuming.rst."""

import asyncio
import datetime

from tornado import gen

import kiel
from tests.simulation import situations

# Passes that stop early. The next call delivers the rest of the batch.
BREAK = situations.declare("a loop broke out of its batch")
CAUGHT_ERROR = situations.declare("an error ended a loop in mid-batch, and was caught")
ISLICE = situations.declare("a loop took only an islice of its batch")
EARLY_STOPS = (BREAK, CAUGHT_ERROR, ISLICE)
REST_DROPPED = situations.declare("an application acknowledged a batch that it had not finished")

# Passes that end their task. The next call delivers the whole batch.
TASK_FAILED = situations.declare("a task failed with a batch")
TASK_CANCELLED = situations.declare("a task was cancelled with a batch")
TASK_LOSSES = (TASK_FAILED, TASK_CANCELLED)
RECORD_LOST = situations.declare("a task failed with the record of an async for")

UNUSED_LIST = situations.declare("only compiled code used a batch, and its coroutine then continued")
WRAPPED = situations.declare("a wrapper returned a batch")
GEN_ABANDONED = situations.declare("an abandoned gen.coroutine wrapper returned a batch")
NATIVE_ABANDONED = situations.declare("an abandoned native wrapper returned a batch")

TIMEOUT_SECONDS = (0.00002, 0.001, 0.1)
# A wrapper may commit or report metrics before it returns.
RETURN_DELAYS = (0, 0, 0.001, 0.05)


class TaskFailure(Exception):
    """Nothing in the task catches it. Its supervisor starts another task."""


def peek(batch):
    """Return a batch's records for the history, without using its list as an application would."""
    return list.copy(batch)


class Wrapper:
    """A coroutine that calls ``start()`` at once, and returns that call's batch without using it.

    ``ended`` resolves when the coroutine has ended, which may be long after its caller has abandoned it.
    """

    def __init__(self, process, start, on_invalid):
        self._process = process
        self._on_invalid = on_invalid
        self._delay = process.random.choice(RETURN_DELAYS)
        self._has_records = False
        self._is_native = process.random.random() < 0.5
        self.ended = asyncio.Future()
        if self._is_native:
            self._future = asyncio.create_task(self._native(start), eager_start=True)
        else:
            self._future = self._decorated(start)

    async def _native(self, start):
        try:
            batch = await start()
            if self._delay:
                await asyncio.sleep(self._delay)
            return self._returning(batch)
        except kiel.KielError as error:
            return self._failing(error)
        finally:
            self.ended.set_result(None)

    @gen.coroutine
    def _decorated(self, start):
        try:
            batch = yield start()
            if self._delay:
                yield gen.sleep(self._delay)
            return self._returning(batch)
        except kiel.KielError as error:
            return self._failing(error)
        finally:
            self.ended.set_result(None)

    def _returning(self, batch):
        self._has_records = bool(peek(batch))
        return batch

    def _failing(self, error):
        """Return the error, because asyncio and Tornado log one that an abandoned coroutine raises."""
        if isinstance(error, kiel.DeserializationError):
            self._on_invalid(error)
        return error

    async def result(self, has_timeout):
        """Return the batch. A timeout raises TimeoutError, and cancels only a native wrapper that has no shield."""
        random = self._process.random
        waiting = self._future
        if has_timeout:
            limit = random.choice([_with_timeout, asyncio.wait_for, _wait_for_shield])
            waiting = limit(waiting, random.choice(TIMEOUT_SECONDS))
        try:
            batch = await waiting
        except TimeoutError, asyncio.CancelledError:
            self._process.log(f"abandons a {'native' if self._is_native else 'gen.coroutine'} wrapper")
            self.ended.add_done_callback(self._note_abandoned)
            raise
        if isinstance(batch, kiel.KielError):
            raise batch
        if self._has_records:
            self._process.world.history.reach(WRAPPED)
        return batch

    def _note_abandoned(self, _):
        if self._has_records:
            self._process.world.history.reach(NATIVE_ABANDONED if self._is_native else GEN_ABANDONED)


def _with_timeout(future, seconds):
    return gen.with_timeout(datetime.timedelta(seconds=seconds), future)


def _wait_for_shield(future, seconds):
    return asyncio.wait_for(asyncio.shield(future), seconds)
