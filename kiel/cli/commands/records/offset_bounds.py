"""Where reading a topic begins and ends: what ``--from`` and ``--until`` take."""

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

# For so long a topic is looked for that the first broker doesn't know.
TOPIC_MS = 3000


class OffsetBound(NamedTuple):
    """A place in each partition of a topic: a ``time`` (or BEGINNING, or END), or ``offsets``.

    These are {partition: offset}, or one for all; below 0 it counts back from the end.
    """

    time: Union[datetime.datetime, int] = BEGINNING
    offsets: Union[Dict[int, int], int, None] = None


def add_to(parser: argparse.ArgumentParser, begin: str, until: str) -> None:
    """The options that say what is read of a topic; `begin` and `until` say what holds without them."""
    parser.add_argument(
        "--from",
        dest="begin",
        metavar="POSITION",
        help="start at beginning, end, an age (30s, 15m, 2h, 7d), a time (2024-05-01T12:00, local unless it has a time"
        " zone), an offset, or -N for the last N offsets of each partition (default: %s)" % begin,
    )
    # (As kafka-console-consumer.sh has it.)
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
    """The OffsetBound that an option names; ConfigurationError if it names none."""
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
    # (Python 3.8 doesn't know the Z. One without a zone gets the machine's.)
    return datetime.datetime.fromisoformat(re.sub("[zZ]$", "+00:00", text)).astimezone(datetime.timezone.utc)


def parse_until(text: str) -> OffsetBound:
    """The OffsetBound of ``--until``; what is yet to come has no offset to end at."""
    place = parse("--until", text)
    if isinstance(place.time, datetime.datetime) and place.time > datetime.datetime.now(datetime.timezone.utc):
        raise ConfigurationError("--until %s is in the future; omit it and stop the command at that time" % text)
    return place


async def partitions_of(client: Any, topic: str, chosen: Collection[int] = ()) -> List[int]:
    """The partitions of a topic that are `chosen`, all by default. UsageError if there are no such ones."""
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
    """Finds the offsets that a OffsetBound has; with `read_committed` what ends is what transactions have committed."""

    def __init__(self, read_committed: bool, **client_settings: Any) -> None:
        super().__init__(**client_settings)
        self.read_committed = read_committed

    async def begin(self, topic: str, numbers: List[int], place: OffsetBound) -> Dict[int, int]:
        """{partition: offset} to read from; where there is no such offset it is the nearest."""
        wanted = await self.find(topic, numbers, place)
        first, ends = await self._at(topic, numbers, BEGINNING), await self._at(topic, numbers, END)
        return {number: min(max(offset, first[number]), ends[number]) for number, offset in wanted.items()}

    async def find(self, topic: str, numbers: List[int], place: OffsetBound) -> Dict[int, int]:
        """{partition: offset}; one that is named may be yet to come, or be gone."""
        ends = await self._at(topic, numbers, END)
        if place.offsets is None:
            if not isinstance(place.time, datetime.datetime):
                return ends if place.time == END else await self._at(topic, numbers, BEGINNING)
            found = (await self.offsets_for_times({topic: dict.fromkeys(numbers, place.time)}))[topic]
            return {number: ends[number] if each is None else each.offset for number, each in found.items()}
        if isinstance(place.offsets, int):
            back = place.offsets < 0
            return {number: max(0, ends[number] + place.offsets) if back else place.offsets for number in numbers}
        if set(place.offsets) != set(numbers):
            raise UsageError(
                "offsets were given for partitions %r, but the command reads partitions %r; give one offset for "
                "each, or use --partition" % (sorted(place.offsets), numbers)
            )
        return place.offsets

    async def _at(self, topic: str, numbers: List[int], time: int) -> Dict[int, int]:
        found = await self._find_offsets({(topic, number): time for number in numbers})
        return {number: each.offset for (_, number), each in found.items()}
