"""``kiel consume``: print the records of a topic."""

from __future__ import annotations

import argparse
import contextlib
import logging
import sys
from typing import Any, Dict, List, Set

from kiel import Admin, Record, settings
from kiel.cli import options
from kiel.cli.commands import output, running, signals
from kiel.cli.commands.records import filters, formats, offset_bounds, schema_options
from kiel.cli.commands.records.range_reader import LOOK_MS, RangeReader, RangeResolver
from kiel.cli.commands.records.stdout_writer import Printer
from kiel.clients.consumer import BaseConsumer
from kiel.clients.managed import ManagedConsumer
from kiel.clients.single import SingleConsumer
from kiel.exc import ConfigurationError
from kiel.type_aliases import TP

DESCRIPTION = """\
Print the records of a topic. By default, print new records until Ctrl-C. Use --from to read existing records, and
--until or --count to stop."""


def add_to(commands: running.Subparsers) -> None:
    parser = commands.add_parser("consume", help="print the records of a topic", description=DESCRIPTION)
    parser.add_argument("topic", metavar="TOPIC")
    offset_bounds.add_to(parser, "end", "never")
    parser.add_argument("-c", "--count", "--max-messages", type=int, metavar="N", help="stop after N records")
    parser.add_argument(
        "--format",
        default=formats.VALUE,
        metavar="FORMAT",
        help="value (default), json (one object per line), or a template such as '{offset} {key}: {value}\\n'. Other "
        "fields: {topic}, {partition}, {timestamp} (ms) and {headers}",
    )
    filters.add_to(parser)
    parser.add_argument(
        "--group",
        metavar="NAME",
        help="join this consumer group, resume from its committed offsets and commit printed records; --from "
        "(beginning or end) applies only if the group has no committed offsets",
    )
    parser.add_argument(
        "--isolation",
        choices=("read_uncommitted", "read_committed"),
        default="read_uncommitted",
        help="isolation level; read_committed omits open and aborted transactions (default: read_uncommitted)",
    )
    schema_options.add_to(parser, is_producer=False)
    options.add_to(parser)
    parser.set_defaults(run=run)


def run(chosen: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    settings.check_topic(chosen.topic)
    if chosen.count is not None:
        settings.whole("--count", chosen.count, 1)
    command = ConsumeCommand(chosen, options.client_settings(chosen))
    return running.run(lambda: signals.until_stopped(command.run()), says_warnings=False)


class ConsumeCommand:
    """One run of the command. The constructor validates the options before any client connects."""

    def __init__(self, chosen: argparse.Namespace, client_settings: Dict[str, Any]) -> None:
        self._topic = chosen.topic
        self._left = chosen.count
        self._numbers = chosen.partition or ()
        self._settings = client_settings
        self._timeout_ms = chosen.timeout_ms
        self._group = chosen.group
        self._is_committed = chosen.isolation == "read_committed"
        self._begin = offset_bounds.parse("--from", chosen.begin or "end")
        self._until = None if chosen.until is None else offset_bounds.parse_until(chosen.until)
        self._filters = filters.of(chosen)
        self._show = formats.shown_on(sys.stdout.isatty())
        self._rows = formats.rows(chosen.format, self._show)
        self._takes_values = chosen.format == formats.VALUE and not self._filters
        # The records in the final batch that follow the last printed one.
        self._unhandled: List[Record] = []
        self._has_nothing_to_read = False
        common = dict(
            client_settings,
            deserializer=bytes,
            isolation_level=chosen.isolation,
            max_wait_time=1000 if self._until is None else LOOK_MS,
        )
        self._has_skipped = False
        transcoder = schema_options.of(chosen)
        if transcoder is not None:
            common.update(deserializer=transcoder.values, key_deserializer=transcoder.keys, on_error=self._skip)
        self._consumer = self._single(common) if chosen.group is None else self._member(chosen, common)

    def _skip(self, record: Record, error: Exception) -> None:
        self._has_skipped = True
        output.warn("%s; the record is skipped" % error)

    def _single(self, common: Dict[str, Any]) -> BaseConsumer:
        return SingleConsumer(partitions={self._topic: self._numbers} if self._numbers else None, **common)

    def _member(self, chosen: argparse.Namespace, common: Dict[str, Any]) -> BaseConsumer:
        if self._numbers:
            raise ConfigurationError("cannot combine --partition with --group: the consumer group assigns partitions")
        if self._begin not in (
            offset_bounds.OffsetBound(offset_bounds.BEGINNING),
            offset_bounds.OffsetBound(offset_bounds.END),
        ):
            raise ConfigurationError(
                "with --group, --from must be beginning or end, not %s; use `kiel groups reset` to change the "
                "committed offsets" % chosen.begin
            )
        common["auto_offset_reset"] = "earliest" if self._begin.time == offset_bounds.BEGINNING else "latest"
        return ManagedConsumer(
            group=chosen.group, topics=[self._topic], post_rebalance_callback=self._assigned, **common
        )

    def _assigned(self, consumer: ManagedConsumer, old: Set[TP], new: Set[TP]) -> None:
        # A member that has lost its partitions also has none, but it rejoins.
        self._has_nothing_to_read = self._until is not None and not new and consumer.health()["is_member"]

    async def run(self) -> int:
        if self._group is not None:
            async with Admin(**self._settings) as admin:
                await offset_bounds.partitions_of(admin, self._topic)
                if await admin.committed(self._group, self._topic):
                    # A partition that was empty on earlier runs has no committed offset. Print all of its records.
                    self._consumer.auto_offset_reset = "earliest"
        try:
            await self._consumer.connect()
            # Until now, warnings would only have repeated the error that ends the command.
            logging.getLogger().setLevel(logging.WARNING)
            reader = await self._open_range()
            with contextlib.closing(Printer(sys.stdout.fileno())) as printer:
                await self._print(reader, printer)
            if self._left != 0 and reader.unassigned:
                text = "skipped partition %s of topic %s, assigned to other members of group %s"
                output.warn(text % (offset_bounds.abridged(reader.unassigned), self._topic, self._group))
        finally:
            await self._consumer.close(timeout_ms=self._timeout_ms)
        return 1 if self._has_skipped else 0

    async def _open_range(self) -> RangeReader:
        """Seek to the start of the range and return its reader."""
        topic = self._topic
        numbers = await offset_bounds.partitions_of(self._consumer, topic, self._numbers)
        if self._until is None and self._begin.offsets is None:
            if self._group is None:
                await self._consumer.determine_offsets(topic, self._begin.time)
            return RangeReader(self._consumer, topic)
        async with RangeResolver(topic, numbers, self._is_committed, self._settings) as resolver:
            found = await resolver.resolve(self._begin, self._until)
        if self._group is None:
            return await found.open(self._consumer, topic)
        return RangeReader(self._consumer, topic, found.ends)

    async def _print(self, reader: RangeReader, printer: Printer) -> None:
        while not (reader.is_over or self._has_nothing_to_read or self._left == 0):
            data = await (self._values(reader) if self._takes_values else self._records(reader))
            try:
                if data:
                    await printer.write(data)
                else:
                    printer.check()
            finally:
                # A write that Ctrl-C interrupted may still have completed.
                if printer.is_done:
                    reader.handled(self._unhandled)

    async def _values(self, reader: RangeReader) -> bytes:
        values = await reader.values(self._left)
        if self._left is not None:
            self._left -= len(values)
        return formats.lines(values, self._show)

    async def _records(self, reader: RangeReader) -> bytes:
        records = await reader.records(None if self._filters else self._left)
        chosen = list(range(len(records)))
        for matches in self._filters:
            chosen = [index for index in chosen if matches(records[index])]
        if self._left is not None:
            if len(chosen) >= self._left:
                self._unhandled = records[chosen[self._left - 1] + 1 :]
                del chosen[self._left :]
            self._left -= len(chosen)
        return self._rows([records[index] for index in chosen])
