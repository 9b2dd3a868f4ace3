"""A Table's second consumer. It never fetches, so its requests do not wait behind a long poll."""

import asyncio
import itertools
import logging
import math
from collections.abc import Iterable
from typing import Any

from kiel.clients.single import SingleConsumer
from kiel.exc import BrokerError, KielError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.describe_configs import DescribeConfigsResponse, all_configs_request
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import LogOnce
from kiel.table.shared_lookup import SharedLookup

log = escaping.logger(__name__)

# Kafka's config resource type
TOPIC = 2

POLICY_CONFIG = "cleanup.policy"
RETENTION_CONFIG = "delete.retention.ms"
DEFAULT_RETENTION_SECONDS = 86400.0

RETRY_SECONDS = 1.0


class TopicLookups(SingleConsumer):
    """It reads uncommitted, because the last stable offsets would miss committed records behind an open transaction.

    ``tombstone_seconds`` is how long the topic keeps a tombstone. It is Kafka's default until a broker has reported it.
    """

    def __init__(self, brokers: Any, topic: str, **options: Any) -> None:
        super().__init__(brokers, isolation_level="read_uncommitted", **options)
        self.tombstone_seconds = DEFAULT_RETENTION_SECONDS
        self._topic = topic
        self._partition_lookup = SharedLookup(self._topic_offsets(topic).confirmed_partitions)
        self._configs_due_at = -math.inf
        self._log_once = LogOnce(log)

    @property
    def topic_id(self) -> bytes | None:
        found: bytes | None = self.cluster.topic_ids.get(self._topic)
        return found

    async def high_watermarks(self) -> dict[int, int]:
        """Look them up, together with confirmed metadata. ListOffsets has no topic id to show a recreated topic."""
        self.check_usable()
        with self._interrupted_by_close():
            ends = await self._list_offsets(await self._partition_lookup.result(), LATEST)
        return {partition: end for partition, end in sorted(ends.items()) if end >= 0}

    async def log_start_offsets(self, partitions: Iterable[int]) -> dict[int, int]:
        return await self._list_offsets(partitions, EARLIEST)

    async def _list_offsets(self, partitions: Iterable[int], timestamp: int) -> dict[int, int]:
        """Callers do not share this step, because an earlier request may be waiting for a dead former leader."""
        wanted = {(self._topic, each): timestamp for each in partitions}
        found = await self._find_offsets(wanted, caller=asyncio.current_task())
        return {partition: result.offset for (_, partition), result in found.items()}

    async def confirm_topic_id(self) -> None:
        """Refresh the metadata, so that ``topic_id`` shows whether the topic was recreated during a lookup."""
        for attempt in itertools.count():
            self.check_usable()
            refreshes = self.cluster.answers
            await self.cluster.heal()
            if self._has_refreshed(refreshes):
                return
            if self._topic not in self.cluster.topics:
                # This raises if the topic was deleted.
                await self.end_offsets(self._topic)
            await self._tasks.sleep_unless_closing(self._tasks.backoff(attempt))

    def _has_refreshed(self, refreshes: int) -> bool:
        """A response with a retriable error for the topic leaves its cached id and partitions unchanged."""
        return self.cluster.answers > refreshes and self._topic not in self.cluster.topic_errors

    def refresh_configs(self, force: bool = False) -> None:
        """Request the topic's configs in the background, if they are older than `metadata_max_age_ms`."""
        if not (self.cluster.brokers and (force or clock.now() >= self._configs_due_at)):
            return
        self._configs_due_at = math.inf
        broker_id = self.cluster.in_turn(RETENTION_CONFIG)[0]
        self.cluster.was_asked(RETENTION_CONFIG, broker_id)
        self._tasks.when_ended(self.send({broker_id: all_configs_request(TOPIC, [self._topic])}), self._described)

    def handle_describe_configs_response(self, response: DescribeConfigsResponse) -> KielError | None:
        """Update ``tombstone_seconds``, or return the error. A hosted broker may omit either config."""
        for result in response.results:
            if result.error_code:
                return errors.exception(result.error_code, "topic " + self._topic, result.error_message)
            configs = {each.name: each.value or "" for each in result.configs}
            if "compact" not in (configs.get(POLICY_CONFIG) or "compact"):
                self.tombstone_seconds = math.inf
            elif configs.get(RETENTION_CONFIG, "").isdecimal():
                self.tombstone_seconds = int(configs[RETENTION_CONFIG]) / 1000
            else:
                self.tombstone_seconds = DEFAULT_RETENTION_SECONDS
        return None

    def _described(self, sending: asyncio.Future[dict[int, Any]]) -> None:
        (error,) = [sending.exception()] if sending.exception() else sending.result().values()
        is_refused = (
            not error.retriable if isinstance(error, BrokerError) else isinstance(error, UnsupportedVersionError)
        )
        if is_refused:
            text = "the Table of topic %s cannot read %s, and assumes %d: %s"
            self._log_once.log(
                logging.INFO, text, self._topic, RETENTION_CONFIG, 1000 * DEFAULT_RETENTION_SECONDS, error
            )
            self.tombstone_seconds = DEFAULT_RETENTION_SECONDS
        pause = self.metadata_max_age_ms / 1000 if error is None or is_refused else RETRY_SECONDS
        self._configs_due_at = clock.now() + pause
