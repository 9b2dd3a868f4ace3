"""Parsing of the --from and --until arguments."""

import datetime

import pytest

from kiel.cli.commands.records.offset_bounds import BEGINNING, END, OffsetBound, parse, parse_until
from kiel.exc import ConfigurationError

UTC = datetime.UTC


@pytest.mark.parametrize(
    "text, bound",
    [
        ("beginning", OffsetBound(BEGINNING)),
        ("end", OffsetBound(END)),
        ("Earliest", OffsetBound(BEGINNING)),
        ("latest", OffsetBound(END)),
        ("s@1714564800123", OffsetBound(datetime.datetime(2024, 5, 1, 12, 0, 0, 123000, tzinfo=UTC))),
        ("0", OffsetBound(offsets=0)),
        ("20240501", OffsetBound(offsets=20240501)),
        ("-10", OffsetBound(offsets=-10)),
        ("0=5,12=7", OffsetBound(offsets={0: 5, 12: 7})),
        ("2024-05-01T12:00:00Z", OffsetBound(datetime.datetime(2024, 5, 1, 12, tzinfo=UTC))),
        ("2024-05-01 12:00+02:00", OffsetBound(datetime.datetime(2024, 5, 1, 10, tzinfo=UTC))),
        ("1969-12-31T23:00Z", OffsetBound(datetime.datetime(1969, 12, 31, 23, tzinfo=UTC))),
    ],
)
def test_parses_keywords_offsets_and_timestamps(text, bound):
    assert parse("--from", text) == bound


@pytest.mark.parametrize("text, seconds", [("30s", 30), ("15m", 900), ("1.5h", 5400), ("7d", 604800), ("2w", 1209600)])
def test_durations_count_back_from_now(text, seconds):
    before = datetime.datetime.now(UTC)
    assert before <= parse("--from", text).time + datetime.timedelta(seconds=seconds) <= datetime.datetime.now(UTC)


def test_timestamp_without_time_zone_is_local_time(set_zone):
    set_zone("CST-8")
    assert parse("--from", "2024-05-01T12:00").time == datetime.datetime(2024, 5, 1, 4, tzinfo=UTC)


@pytest.mark.parametrize("text", ["", "now", "5x", "s", "--5", "0=1,", "12:30", "2024-13-01", "9" * 17 + "w", "٣m"])
def test_invalid_bound_raises_configuration_error(text):
    with pytest.raises(ConfigurationError) as caught:
        parse("--from", text)
    assert "--from must be beginning, end" in str(caught.value)


def test_offset_above_int64_maximum_is_rejected():
    with pytest.raises(ConfigurationError, match="--until .*9223372036854775807"):
        parse_until("9223372036854775808")


def test_until_rejects_future_timestamp():
    with pytest.raises(ConfigurationError, match="--until 2999-01-01 is in the future"):
        parse_until("2999-01-01")
    assert parse_until("2000-01-01T00:00Z").time == datetime.datetime(2000, 1, 1, tzinfo=UTC)
