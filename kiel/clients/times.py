"""Points in time as Kafka has them: whole milliseconds since 1970 (UTC)."""
import calendar
import datetime
import numbers
import time

from kiel import escaping
from kiel.exc import ConfigurationError
from kiel.settings import describe

log = escaping.logger(__name__)

_told = []


def milliseconds(value, what="a timestamp"):
    """A datetime (naive means UTC) in milliseconds; a whole number is in milliseconds already.

    What was before 1970 counts as the beginning of 1970: no record is older, and Kafka takes negative numbers
    for something else.
    """
    if type(value) is int and 0 <= value < 2 ** 63:
        # (What most have, and so quicker.)
        return value
    if isinstance(value, datetime.datetime):
        if value.tzinfo is None and not _told:
            # Once: it may be meant so.
            _told.append(value)
            log.warning(
                "datetime %s has no time zone and is interpreted as UTC, not local time; "
                "use an aware datetime such as datetime.now(timezone.utc)", value,
            )
        return max(0, calendar.timegm(value.utctimetuple()) * 1000 + value.microsecond // 1000)
    if isinstance(value, numbers.Integral) and not isinstance(value, bool) and 0 <= value < 2 ** 63:
        return int(value)
    raise ConfigurationError("%s must be a datetime or milliseconds since 1970, not %s" % (what, describe(value)))


def ago(delta):
    """The time a timedelta before now, in milliseconds."""
    return max(0, int((time.time() - delta.total_seconds()) * 1000))
