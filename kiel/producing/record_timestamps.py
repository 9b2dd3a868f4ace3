"""Validates the timestamp of a produced record. With a wrong unit, retention deletes it at once, or never."""

import calendar
import datetime
import numbers
import time
from typing import Any

from kiel.exc import ConfigurationError
from kiel.protocol.records.pure import NO_TIMESTAMP
from kiel.runtime import times

_TOO_EARLY = (
    "timestamp %s is a date in 1970, so retention would delete the record. Kafka uses milliseconds, not seconds: "
    "multiply it by 1000, pass a datetime, or pass None for the current time"
)
_TOO_LATE = "timestamp %s looks like microseconds or nanoseconds; convert it to milliseconds, or pass a datetime"


class _Stored(int):
    """A timestamp that Kafka has stored before, and that a copy keeps however implausible it is."""


def copied_timestamp(timestamp: int | None) -> int | None:
    """Return the `timestamp` argument for the copy of a stored record. A missing one becomes the current time."""
    if timestamp is None or timestamp < 0:
        return None
    return timestamp if 10**10 <= timestamp < 10**14 else _Stored(timestamp)


def record_timestamp(value: Any) -> int:
    """Return the milliseconds of a record's `timestamp` argument, or raise ConfigurationError."""
    # From April 1970 to the year 5138
    if type(value) is int and 10**10 <= value < 10**14:
        return value
    if type(value) is _Stored and value < 2**63:
        return int(value)
    if isinstance(value, numbers.Real) and not isinstance(value, bool):
        number: Any = value
        if number == NO_TIMESTAMP and isinstance(value, numbers.Integral):
            # A consumed record without a timestamp is forwarded as with None.
            return int(time.time() * 1000)
        if 0 <= number < 10**10:
            raise ConfigurationError(_TOO_EARLY % (value,))
        if 10**14 <= number < 2**63:
            raise ConfigurationError(_TOO_LATE % (value,))
    elif isinstance(value, datetime.datetime) and times.is_time(value) and calendar.timegm(value.utctimetuple()) < 0:
        raise ConfigurationError("timestamp %s is before 1970, which Kafka cannot store; put it in the value" % value)
    milliseconds: int = times.milliseconds(value)
    return milliseconds
