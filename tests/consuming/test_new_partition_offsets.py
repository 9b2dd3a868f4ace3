"""Where a partition begins that came up later, by what its broker answers to look-ups of offsets."""

import pytest
from tornado import gen

from kiel.consuming import new_partition_offsets
from kiel.consuming.offsets import OffsetAndTimestamp
from kiel.exc import BrokerConnectionError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.list_offsets import EARLIEST, LATEST
from tests.support.loop import on_loop

SINCE = 5000
NOTHING = OffsetAndTimestamp(-1, -1)
HUNG_UP = BrokerConnectionError("b:9092", "read", "hung up")
NO_TIMES = errors.exception(errors.named("UNSUPPORTED_FOR_MESSAGE_FORMAT").code)


def log_of(*times, **options):
    """What a broker says of a log with records of these times, which `grows` by so many after each look-up."""

    def answer(timestamp, before):
        grown = list(times) + [1] * options.get("grows", 0) * before
        if timestamp == LATEST:
            return OffsetAndTimestamp(len(grown), -1)
        found = [offset for offset, time in enumerate(grown) if time >= timestamp]
        return OffsetAndTimestamp(found[0], grown[found[0]]) if found else NOTHING

    return answer


def without_times(error):
    return lambda timestamp, before: OffsetAndTimestamp(7, -1) if timestamp == LATEST else error


def failing_at(which):
    return lambda timestamp, before: HUNG_UP if timestamp == which else log_of(1, 2)(timestamp, before)


@pytest.mark.parametrize(
    "log, offset",
    [
        (log_of(), EARLIEST),
        (log_of(1, 2, 3), 3),
        (log_of(1, 2, 6000, 7000), 2),
        # All that came after the first new one, whatever times their producer has set
        (log_of(1, 6000, 3, 7000), 1),
        (log_of(5000, 6000), 0),
        # What comes during the look-up isn't passed over, though its times are old.
        (log_of(1, 2, grows=2), 2),
        (without_times(UnsupportedVersionError("version 0")), EARLIEST),
        (without_times(NO_TIMES), EARLIEST),
        # Records that have no times at all
        (without_times(NOTHING), EARLIEST),
        (failing_at(LATEST), HUNG_UP),
        (failing_at(SINCE), HUNG_UP),
        (failing_at(0), HUNG_UP),
    ],
)
@on_loop()
def test_where_it_begins(log, offset):
    asked = []

    @gen.coroutine
    def ask(wanted):
        before = len(asked)
        asked.append(len(wanted))
        return {tp: (log if tp[1] == 0 else log_of(6000))(time, before) for tp, time in wanted.items()}

    found = yield new_partition_offsets.look_up(ask, [("t", 0), ("t", 1)], SINCE)
    assert found == {("t", 0): offset, ("t", 1): 0}
    # A request each for all of them, at most three
    assert asked[0] == 2 and len(asked) <= 3


@on_loop()
def test_nothing_is_asked_for_no_partitions():
    found = yield new_partition_offsets.look_up(None, [], SINCE)
    assert found == {}
