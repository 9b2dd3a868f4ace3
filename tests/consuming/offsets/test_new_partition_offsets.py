"""The start offset of a partition that was added later, derived from ListOffsets responses."""

import pytest
from tornado import gen

from kiel.consuming.offsets import new_partition_offsets, offsets
from kiel.consuming.offsets.offsets import OffsetAndTimestamp
from kiel.exc import BrokerConnectionError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.list_offsets import EARLIEST, LATEST
from tests.support.loop import on_loop

SINCE = 5000
NOT_FOUND = OffsetAndTimestamp(-1, -1)
DISCONNECTED = BrokerConnectionError("b:9092", "read", "hung up")
UNSUPPORTED_FORMAT = errors.exception(errors.named("UNSUPPORTED_FOR_MESSAGE_FORMAT").code)


def log_of(*timestamps, **options):
    """Fake ListOffsets for a log with these timestamps. The log gains `grows` records after each lookup."""

    def respond(timestamp, earlier_lookups):
        grown = list(timestamps) + [1] * options.get("grows", 0) * earlier_lookups
        if timestamp == LATEST:
            return OffsetAndTimestamp(len(grown), -1)
        found = [offset for offset, time in enumerate(grown) if time >= timestamp]
        return OffsetAndTimestamp(found[0], grown[found[0]]) if found else NOT_FOUND

    return respond


def without_timestamps(error):
    return lambda timestamp, earlier_lookups: OffsetAndTimestamp(7, -1) if timestamp == LATEST else error


def failing_at(failing_timestamp):
    return lambda timestamp, earlier_lookups: (
        DISCONNECTED if timestamp == failing_timestamp else log_of(1, 2)(timestamp, earlier_lookups)
    )


@pytest.mark.parametrize(
    "log, offset",
    [
        (log_of(), EARLIEST),
        (log_of(1, 2, 3), 3),
        (log_of(1, 2, 6000, 7000), 2),
        # Every record after the first new one is read, whatever its timestamp.
        (log_of(1, 6000, 3, 7000), 1),
        (log_of(5000, 6000), 0),
        # Records appended during the lookup are not skipped, even with old timestamps.
        (log_of(1, 2, grows=2), 2),
        (without_timestamps(UnsupportedVersionError("version 0")), EARLIEST),
        (without_timestamps(UNSUPPORTED_FORMAT), EARLIEST),
        # The records have no timestamps.
        (without_timestamps(NOT_FOUND), EARLIEST),
        (failing_at(LATEST), DISCONNECTED),
        (failing_at(SINCE), DISCONNECTED),
        (failing_at(0), DISCONNECTED),
    ],
)
@on_loop()
def test_new_partition_starts_at_first_record_since_the_given_timestamp(log, offset, monkeypatch):
    request_sizes = []

    @gen.coroutine
    def ask(client, wanted, uncommitted):
        earlier_lookups = len(request_sizes)
        request_sizes.append(len(wanted))
        return {tp: (log if tp[1] == 0 else log_of(6000))(time, earlier_lookups) for tp, time in wanted.items()}, {}

    monkeypatch.setattr(offsets, "ask", ask)
    found = yield new_partition_offsets.look_up(None, [("t", 0), ("t", 1)], SINCE)
    assert found == {("t", 0): offset, ("t", 1): 0}
    # Each request covers all partitions, and there are at most three requests.
    assert request_sizes[0] == 2 and len(request_sizes) <= 3


@on_loop()
def test_lookup_without_partitions_sends_no_request():
    found = yield new_partition_offsets.look_up(None, [], SINCE)
    assert found == {}
