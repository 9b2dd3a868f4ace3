"""Points in time as Kafka has them: whole milliseconds since 1970 (UTC)."""
import calendar
import datetime
import numbers
import time

from kiel.exc import ConfigurationError
from kiel.settings import describe


def is_time(value):
    """Whether it is a datetime or a timedelta. pandas.NaT is not: it is a datetime that differs from itself."""
    return isinstance(value, (datetime.datetime, datetime.timedelta)) and value == value


def milliseconds(value):
    """A datetime in milliseconds; a number is in milliseconds already, and loses its fraction.

    What was before 1970 counts as the beginning of 1970: no record is older, and Kafka takes negative numbers
    for something else.
    """
    if isinstance(value, datetime.datetime) and is_time(value):
        if value.utcoffset() is None and (time.timezone or time.altzone):
            raise ConfigurationError(
                "datetime %s has no time zone, so it may mean UTC or local time, which differ on this host; "
                "use an aware datetime, such as datetime.now(timezone.utc)" % value
            )
        return max(0, calendar.timegm(value.utctimetuple()) * 1000 + value.microsecond // 1000)
    if isinstance(value, numbers.Real) and not isinstance(value, bool) and 0 <= value < 2 ** 63:
        _check_unit(int(value))
        return int(value)
    raise ConfigurationError("a timestamp must be a datetime or milliseconds since 1970, not %s" % describe(value))


def _check_unit(number):
    """Refuse a number that is a date from 1973 on in another unit, and implausible in milliseconds."""
    if 10 ** 8 <= number < 10 ** 10:
        text = "timestamp %d looks like seconds, but Kafka uses milliseconds; multiply it by 1000, or pass a datetime"
        raise ConfigurationError(text % number)
    elif 10 ** 14 <= number < 2 ** 62:  # A larger number stands for "never".
        text = "timestamp %d looks like microseconds or nanoseconds; convert it to milliseconds, or pass a datetime"
        raise ConfigurationError(text % number)


def is_epoch_seconds(number):
    """Whether the number may be a time in seconds since 1970: from 2011 to 2036."""
    return 13 * 10 ** 8 <= number < 21 * 10 ** 8


def is_mistaken_for_offset(number, ends):
    """Whether the number is past all the end offsets `ends`, and looks like a time in seconds or milliseconds."""
    is_epoch_ms = 10 ** 12 <= number < 5 * 10 ** 12  # from 2001 to 2128
    return (is_epoch_ms or is_epoch_seconds(number)) and all(number > end for end in ends)


def ago(delta):
    """The time a timedelta before now, in milliseconds."""
    if delta.total_seconds() < 0:
        raise ConfigurationError("a timedelta counts back from now, so a negative one is in the future; negate it")
    return max(0, int((time.time() - delta.total_seconds()) * 1000))


def timestamp_of(when):
    """Return a datetime, or a timedelta before now, in milliseconds."""
    return ago(when) if isinstance(when, datetime.timedelta) else milliseconds(when)
