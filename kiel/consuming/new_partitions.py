"""Where "latest" begins with a partition that wasn't there yet when the consumer began.

What is written to a new partition before the consumer hears of it mustn't be lost, so its end is too late a place. But
it may as well be an old one, of which the broker that was asked hadn't heard, and then its first record is too early.
Metadata can't tell these apart. So the log is asked for its first record since the consumer began, by time.

- The clocks of producers, brokers and consumer differ. CLOCKS_DIFFER_MS are taken off the time, for it is better to get
  what is some seconds older than to lose the first records of a new topic.
- Records may have times that their producer has set, perhaps of long ago. One is enough that isn't older than the
  consumer: all after it are read, whatever their times. If there is none the partition begins at its end, as "latest"
  says; who fills new topics with the past needs "earliest".
- Some brokers know no times: before Kafka 0.10.1, or of topics in an older message format. There the partition begins
  with its first record: old records can be passed over, lost ones don't come again.
"""
import functools
import time

from tornado import gen

from kiel.consuming import offsets, partition_errors
from kiel.exc import KielError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.list_offsets import EARLIEST, LATEST

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Collection, Dict, Set, Tuple  # noqa: F401

    TP = Tuple[str, int]

CLOCKS_DIFFER_MS = 5000

_KNOWS_NO_TIMES = errors.named("UNSUPPORTED_FOR_MESSAGE_FORMAT").code


def moment():
    # type: () -> int
    """Now, for ``begin`` to be given later, in ms since 1970."""
    return max(0, int(time.time() * 1000) - CLOCKS_DIFFER_MS)


@gen.coroutine
def begin(client, assignment, tps, since, unbegun):
    # type: (Any, Any, Collection[TP], int, Callable[[], Set[TP]]) -> Any
    """Try once to begin with these (topic, partition) at their first records since `since`, in ms since 1970.

    What fails is to be tried again. Gives whether some of it was refused, which the application is told.
    ``unbegun()`` gives the tps that are still to begin by the time that it is known where.
    """
    is_refused = False
    found = yield look_up(functools.partial(_ask_leaders, client), tps, since)
    for tp in sorted(unbegun().intersection(found)):
        result = found[tp]
        if result == EARLIEST:
            assignment.start_by(tp, EARLIEST)
        elif not isinstance(result, KielError):
            assignment.start_at(tp, result)
            assignment.started(tp, result, since)
        elif not partition_errors.passes(result):
            is_refused = True
            assignment.fail(tp, result)
    raise gen.Return(is_refused)


@gen.coroutine
def look_up(ask, tps, since):
    # type: (Callable[[Dict[TP, int]], Any], Collection[TP], int) -> Any
    """{tp: the offset of its first record since `since`, or of its end; EARLIEST where that can't be told}.

    Where a request failed it is the KielError. ``ask`` gives a Future of {tp: OffsetAndTimestamp or KielError} for
    {tp: timestamp}.
    """
    # The end comes first: what is written while the rest is looked up lies behind it.
    ends = yield _ask(ask, tps, LATEST)
    found = {tp: end for tp, end in ends.items() if isinstance(end, KielError)}  # type: Dict[TP, Any]
    since_then = yield _ask(ask, set(ends) - set(found), since)
    found.update({tp: offset for tp, offset in since_then.items() if offset is not None})
    # A log that has nothing since then has something older, unless it is empty or its broker knows no times.
    older = yield _ask(ask, set(ends) - set(found), 0)
    for tp, offset in older.items():
        if offset is None:
            found[tp] = EARLIEST
        else:
            found[tp] = offset if isinstance(offset, KielError) else ends[tp]
    raise gen.Return(found)


@gen.coroutine
def _ask_leaders(client, wanted):
    # type: (Any, Dict[TP, int]) -> Any
    found, _ = yield offsets.ask(client, wanted)
    raise gen.Return(found)


@gen.coroutine
def _ask(ask, tps, timestamp):
    # type: (Callable[[Dict[TP, int]], Any], Collection[TP], int) -> Any
    """{tp: offset, None where there is none, EARLIEST where the broker knows no times, or the KielError}."""
    results = (yield ask(dict.fromkeys(tps, timestamp))) if tps else {}
    raise gen.Return({tp: _read(result) for tp, result in results.items()})


def _read(result):
    # type: (Any) -> Any
    if isinstance(result, UnsupportedVersionError) or getattr(result, "code", None) == _KNOWS_NO_TIMES:
        return EARLIEST
    if isinstance(result, KielError):
        return result
    return result.offset if result.offset >= 0 else None
