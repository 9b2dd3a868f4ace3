"""Small helpers for Futures that several parties hold."""
import asyncio
import collections
import datetime
import functools
from typing import TYPE_CHECKING

from tornado import gen, ioloop
from tornado.concurrent import Future

from kiel import constants
from kiel.exc import UsageError
from kiel.runtime import clock

if TYPE_CHECKING:
    from typing import Any, Callable, Deque, Iterable, List, ParamSpec, TypeVar  # noqa: F401

    Arguments = ParamSpec("Arguments")
    Asked = TypeVar("Asked")


def require_event_loop():
    # type: () -> None
    """Raise UsageError in a thread that has no event loop, where creating a call's Future would raise RuntimeError."""
    try:
        Future()
    except RuntimeError:
        raise UsageError(
            "this call was made outside an event loop; make the call in a coroutine (async def), and pass that to "
            "asyncio.run(). If the client's event loop is running elsewhere, use its IOLoop.add_callback(), or produce "
            "with a BlockingProducer"
        ) from None


def resolve(future, result):
    """Give `future` its result, unless it has ended already (its holder may have cancelled it)."""
    if not future.done():
        future.set_result(result)


def reject(future, error):
    """Give `future` its error, unless it has ended already."""
    if not future.done():
        future.set_exception(error)


def is_cancelled(ended):
    # type: (Future[Any]) -> bool
    """Whether a completed Future was cancelled, or is a ``gen.multi`` or ``gather`` of a Future that was.

    Raising its CancelledError would silently cancel every ``gen.coroutine`` that waits for it.
    """
    return ended.cancelled() or isinstance(ended.exception(), asyncio.CancelledError)


def resolved(result):
    """A Future that has its result already."""
    future = Future()
    future.set_result(result)
    return future


def pass_on(ended, future, change=lambda result: result):
    """Have `future` end as `ended` did, unless it has already; its result is what `change` makes of that one's."""
    if ended.cancelled():
        future.cancel()
    elif ended.exception() is not None:
        reject(future, ended.exception())
    else:
        resolve(future, change(ended.result()))


def keep_quiet(future):
    """Look at the error of `future` when it ends, so that nothing is logged where nobody waits for it."""
    future.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
    return future


def shielded(future):
    # type: (Any) -> Any
    """Return a Future of the same outcome that can be cancelled without affecting `future`."""
    if future.done():
        return future
    outer = Future()
    future.add_done_callback(lambda inner: pass_on(inner, outer))
    return outer


def public_coroutine(function):
    # type: (Callable[Arguments, Any]) -> Callable[Arguments, Future[Any]]
    """``gen.coroutine`` for a call that the application may cancel.

    A Tornado coroutine runs to its end even if its Future is cancelled, and Tornado then logs its exception as an
    error, for example the ClosedError that follows at shutdown. This discards the outcome of a cancelled call.
    """
    coroutine = gen.coroutine(function)

    @functools.wraps(coroutine)
    def call(*args, **kwargs):
        # type: (*Any, **Any) -> Any
        require_event_loop()
        return shielded(coroutine(*args, **kwargs))

    return call


def within(seconds, future):
    """`future`, or gen.TimeoutError once `seconds` have passed; what it ends with later is nobody's business."""
    return gen.with_timeout(datetime.timedelta(seconds=max(0, seconds)), future, quiet_exceptions=(Exception,))


@gen.coroutine
def in_slices(steps):
    """What a generator of short steps gives last; the loop goes on every SLICE_SECONDS meanwhile."""
    slice_end, result = clock.now() + constants.SLICE_SECONDS, None
    for result in steps:
        if clock.now() >= slice_end:
            yield gen.moment
            slice_end = clock.now() + constants.SLICE_SECONDS
    return result


def are_taken(steps):
    """Take short steps, for one slice at most: whether these were all. If not, `in_slices` takes the others."""
    slice_end = clock.now() + constants.SLICE_SECONDS
    for _ in steps:
        if clock.now() >= slice_end:
            return False
    return True


@gen.coroutine
def ended(those):
    """Wait until all Futures of a list have ended, whatever with."""
    for each in those:
        end = Future()
        each.add_done_callback(lambda _, end=end: resolve(end, None))
        yield end


@gen.coroutine
def first_answer(candidates, ask, patience, close):
    # type: (Iterable[Asked], Callable[[Asked], Any], Callable[[Asked], float], Callable[[Any], None]) -> Any
    """(the first answer, []), or (None, [(who, error)]) if there is none.

    `ask` gives for a candidate a Future of (answer, None) or (who it is, the error). The next one is asked when one has
    failed, or after `patience(candidate)` seconds; answers that come too late go to `close`.
    """
    waiting, racing, failures = collections.deque(candidates), [], []  # type: Deque[Asked], List[Any], List[Any]

    def close_late(ended):
        # type: (Any) -> None
        answer, error = ended.result()
        if error is None:
            close(answer)

    while waiting or racing:
        if waiting:
            candidate = waiting.popleft()
            racing.append(ask(candidate))
        winner = yield _first(racing, patience(candidate))
        if winner is None:
            continue
        racing.remove(winner)
        answer, error = winner.result()
        if error is None:
            for loser in racing:
                loser.add_done_callback(close_late)
            return (answer, [])
        failures.append((answer, error))
    return (None, failures)


@gen.coroutine
def _first(racing, seconds):
    """The first of the Futures in `racing` to end, or None after `seconds`."""
    bell = Bell()
    ended = [each for each in racing if each.done()]
    if not ended:
        for each in racing:
            each.add_done_callback(lambda _: bell.ring())
        yield bell.wait(seconds)
        ended = [each for each in racing if each.done()]
    return ended[0] if ended else None


def until_set(event, seconds):
    """Return a Future that waits at most `seconds` for an asyncio.Event with no other waiter, then clears it."""
    loop = ioloop.IOLoop.current()
    timer = loop.call_later(seconds, event.set)
    # An eager task would be done before `finish` has cleared the event, so a loop around this call would never yield.
    waiting = loop.asyncio_loop.create_task(event.wait(), eager_start=False)

    def finish(_):
        loop.remove_timeout(timer)
        event.clear()

    waiting.add_done_callback(finish)
    return waiting


class Bell(object):
    """Something to wait for that happens again and again; each ring wakes whoever waits at that time.

    Tornado's Condition cannot replace it. It waits forever if the timeout is zero, and keeps cancelled waiters.
    """

    def __init__(self):
        # {Future: None}, in the order of arrival
        self._waiting = {}

    def ring(self):
        if self._waiting:
            waiting, self._waiting = self._waiting, {}
            for future in waiting:
                resolve(future, True)

    def wait(self, seconds):
        """A Future of True at the next ring, or of False after `seconds` unless that is None."""
        loop = ioloop.IOLoop.current()
        future = Future()

        def ended(_):
            if timer is not None:
                loop.remove_timeout(timer)
            self._waiting.pop(future, None)

        timer = None if seconds is None else loop.call_later(max(0, seconds), resolve, future, False)
        future.add_done_callback(ended)
        self._waiting[future] = None
        return future
