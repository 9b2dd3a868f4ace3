"""Implements ``kiel replay``: redelivers dead-letter records to the consumer group that failed to process them."""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Dict, List, Optional, Set

from kiel import Record, SingleConsumer
from kiel.cli.commands import output
from kiel.cli.commands.records import filters, offset_bounds
from kiel.cli.commands.records.range_reader import LOOK_MS, begin
from kiel.clients import processing
from kiel.exc import UsageError
from kiel.processing import dead_letters, retry_topics

# The maximum number of records in flight.
AT_A_TIME = 500


class Replay:
    """One run of the command. The constructor validates the options before any client connects."""

    def __init__(self, chosen: Any, client_settings: Dict[str, Any]) -> None:
        self._topic, self._numbers, self._is_dry, self._is_json = (
            chosen.topic, chosen.partition or (), chosen.dry_run, chosen.json
        )  # fmt: skip
        target = retry_topics.topic_for(chosen.topic)
        if target is None:
            raise UsageError(
                "%s is not a dead-letter topic; expected a name of the form dlq.GROUP.TOPIC" % chosen.topic
            )
        self._target = target
        self._begin = offset_bounds.parse("--from", chosen.begin or "beginning")
        self._until = offset_bounds.parse_until(chosen.until or "end")
        self._filters = filters.of(chosen) + [_has_failed_with(text) for text in chosen.error]
        self._settings = client_settings
        self._topics = processing.side_topics(client_settings)
        self._sent = self._sent_before = self._others = 0

    async def run(self) -> None:
        consumer = SingleConsumer(
            deserializer=bytes,
            partitions={self._topic: self._numbers} if self._numbers else None,
            max_wait_time=LOOK_MS,
            **self._settings,
        )
        try:
            await consumer.connect()
            numbers = await offset_bounds.partitions_of(consumer, self._topic, self._numbers)
            await self._topics.connect()
            # Until now, warnings would only have repeated the error that ends the command.
            logging.getLogger().setLevel(logging.WARNING)
            before = await self._find_sent()
            dead, _, _ = await begin(consumer, self._topic, numbers, self._begin, self._until, False, self._settings)
            while not dead.is_over:
                await self._send(await dead.records(AT_A_TIME), before)
                dead.handled()
        finally:
            await consumer.close()
            await self._topics.close()
        self._show()

    async def _find_sent(self) -> Set[Optional[bytes]]:
        """Read the retry topic to identify the dead-letter records that were already replayed."""
        found: Set[Optional[bytes]] = set()
        target = self._target
        if target not in await self._topics.list():
            return found
        async with SingleConsumer(deserializer=bytes, max_wait_time=LOOK_MS, **self._settings) as consumer:
            numbers = await offset_bounds.partitions_of(consumer, target)
            all_of_it = offset_bounds.OffsetBound(offset_bounds.BEGINNING), offset_bounds.OffsetBound(offset_bounds.END)
            sent, _, _ = await begin(consumer, target, numbers, *all_of_it, False, self._settings)
            while not sent.is_over:
                for record in await sent.records():
                    found.update(value for name, value in record.headers if name == retry_topics.SENT_FROM)
                sent.handled()
        return found

    async def _send(self, records: List[Record], before: Set[Optional[bytes]]) -> None:
        sending = []
        for dead in records:
            if not all(matches(dead) for matches in self._filters):
                continue
            try:
                record, headers = dead_letters.sent_again(dead)
            except ValueError:
                self._others += 1
                continue
            if dict(headers)[retry_topics.SENT_FROM] in before:
                self._sent_before += 1
                continue
            self._sent += 1
            if not self._is_dry:
                target, number = self._target, record.partition
                await self._topics.prepare({target: record.topic}, {target: retry_topics.AT_ONCE}, {target: number + 1})
                sending.append(self._topics.put(target, record, headers, number))
        await asyncio.gather(*sending)

    def _show(self) -> None:
        if self._is_json:
            fields = {"sent": self._sent, "sent_before": self._sent_before, "no_dead_letters": self._others}
            output.show_json(dict(fields, topic=self._target, dry_run=self._is_dry))
            return
        text = "%s: %d records %s to %s" % (
            self._topic, self._sent, "would be replayed" if self._is_dry else "replayed", self._target
        )  # fmt: skip
        if self._sent_before:
            text += "; %d already replayed" % self._sent_before
        if self._others:
            text += "; %d skipped (not dead-letter records)" % self._others
        output.show(text)


def _has_failed_with(text: str) -> filters.Filter:
    wanted, fields = text.encode("utf-8", "surrogateescape"), (dead_letters.ERROR_TYPE, dead_letters.ERROR_MESSAGE)
    return lambda record: any(name in fields and wanted in (value or b"") for name, value in record.headers)
