"""Parses ``--from`` and ``--until``, and resolves them to offsets."""

from __future__ import annotations

import argparse
import datetime
import re
from typing import Any, Collection, Dict, List, NamedTuple, Union

from kiel import SingleConsumer, settings
from kiel.clients.lookup import OffsetLookup
from kiel.exc import ConfigurationError, UnknownTopicError, UsageError

BEGINNING, END = SingleConsumer.BEGINNING, SingleConsumer.END

_UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days", "w": "weeks"}
_DURATION = re.compile(r"([0-9]+(?:\.[0-9]+)?)([%s])" % "".join(_UNITS))
_WHOLE = re.compile(r"-?[0-9]+")
_EACH = re.compile(r"[0-9]+=[0-9]+(,[0-9]+=[0-9]+)*")

FORMS = "beginning, end, a time (2024-05-01T12:00), an age (2h), or an offset"

# How long to retry for a topic that the first broker does not know.
TOPIC_MS = 3000


class OffsetBound(NamedTuple):
    """A position in each partition of a topic: a ``time`` (or BEGINNING or END), or ``offsets``.

    ``offsets`` is {partition: offset}, or one offset for all partitions. A negative one counts back from the end.
    """

    time: Union[datetime.datetime, int] = BEGINNING
    offsets: Union[Dict[int, int], int, None] = None


def add_to(parser: argparse.ArgumentParser, begin: str, until: str) -> None:
    """Add the options that select the range to read. `begin` and `until` name the defaults in the help text."""
    parser.add_argument(
        "--from",
        dest="begin",
        metavar="POSITION",
        help="start at beginning, end, an age (30s, 15m, 2h, 7d), a time (2024-05-01T12:00, local unless it has a time"
        " zone), an offset, or -N for the last N offsets of each partition (default: %s)" % begin,
    )
    # For compatibility with kafka-console-consumer.sh.
    parser.add_argument(
        "--from-beginning", dest="begin", action="store_const", const="beginning", help=argparse.SUPPRESS
    )
    parser.add_argument(
        "--until",
        metavar="POSITION",
        help="stop before this time or offset, or at the current end offsets with end (default: %s)" % until,
    )
    parser.add_argument(
        "--partition", type=int, action="append", metavar="N", help="partition to read; repeatable (default: all)"
    )


def parse(option: str, text: str) -> OffsetBound:
    """Parse an option's value, or raise ConfigurationError."""
    if text in ("beginning", "end"):
        return OffsetBound(BEGINNING if text == "beginning" else END)
    if _WHOLE.fullmatch(text):
        settings.offset(option, abs(int(text)))
        return OffsetBound(offsets=int(text))
    if _EACH.fullmatch(text):
        pairs = [each.split("=") for each in text.split(",")]
        return OffsetBound(offsets={int(number): settings.offset(option, int(offset)) for number, offset in pairs})
    try:
        return OffsetBound(_time(text))
    except (OverflowError, ValueError):
        raise ConfigurationError("%s must be %s" % (option, FORMS)) from None


def _time(text: str) -> datetime.datetime:
    duration = _DURATION.fullmatch(text)
    if duration is not None:
        number, unit = duration.groups()
        return datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(**{_UNITS[unit]: float(number)})
    # Python 3.8 cannot parse the Z suffix. A time without a zone is local time.
    return datetime.datetime.fromisoformat(re.sub("[zZ]$", "+00:00", text)).astimezone(datetime.timezone.utc)


def parse_until(text: str) -> OffsetBound:
    """Parse ``--until``. A future time is rejected, because it has no offset yet."""
    bound = parse("--until", text)
    if isinstance(bound.time, datetime.datetime) and bound.time > datetime.datetime.now(datetime.timezone.utc):
        raise ConfigurationError("--until %s is in the future; omit it and stop the command at that time" % text)
    return bound


async def partitions_of(client: Any, topic: str, chosen: Collection[int] = ()) -> List[int]:
    """Return the `chosen` partitions, or all by default. Raise UsageError for an unknown topic or partition."""
    try:
        there = sorted(await client.cluster.topic(topic, TOPIC_MS))
    except UnknownTopicError as error:
        raise UsageError(
            "%s; check the name with `kiel topics list`, or run `kiel topics create %s`" % (error, topic)
        ) from None
    missing = sorted(set(chosen).difference(there))
    if missing:
        raise UsageError(
            "topic %s has no partition %s; its partitions are %d to %d" % (topic, missing[0], there[0], there[-1])
        )
    return sorted(set(chosen)) or there


class BoundResolver(OffsetLookup):
    """Resolves an OffsetBound to offsets. With `read_committed`, the end is the last stable offset."""

    def __init__(self, read_committed: bool, **client_settings: Any) -> None:
        super().__init__(**client_settings)
        self.read_committed = read_committed

    async def begin(self, topic: str, numbers: List[int], bound: OffsetBound) -> Dict[int, int]:
        """Return {partition: start offset}, clamped to the log start and end offsets."""
        wanted = await self.find(topic, numbers, bound)
        first, ends = await self._at(topic, numbers, BEGINNING), await self._at(topic, numbers, END)
        return {number: min(max(offset, first[number]), ends[number]) for number, offset in wanted.items()}

    async def find(self, topic: str, numbers: List[int], bound: OffsetBound) -> Dict[int, int]:
        """Return {partition: offset}. An explicit offset may be outside the log."""
        ends = await self._at(topic, numbers, END)
        if bound.offsets is None:
            if not isinstance(bound.time, datetime.datetime):
                return ends if bound.time == END else await self._at(topic, numbers, BEGINNING)
            found = (await self.offsets_for_times({topic: dict.fromkeys(numbers, bound.time)}))[topic]
            return {number: ends[number] if each is None else each.offset for number, each in found.items()}
        if isinstance(bound.offsets, int):
            back = bound.offsets < 0
            return {number: max(0, ends[number] + bound.offsets) if back else bound.offsets for number in numbers}
        if set(bound.offsets) != set(numbers):
            raise UsageError(
                "offsets were given for partitions %r, but the command reads partitions %r; give one offset for "
                "each, or use --partition" % (sorted(bound.offsets), numbers)
            )
        return bound.offsets

    async def _at(self, topic: str, numbers: List[int], time: int) -> Dict[int, int]:
        found = await self._find_offsets({(topic, number): time for number in numbers})
        return {number: each.offset for (_, number), each in found.items()}
