"""Looks up the offsets of one topic's partitions, for `start`, seeks and bounds."""

from collections.abc import Callable, Iterable
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.consuming.standalone_assignment import MIN_METADATA_WAIT_MS
from kiel.exc import DeadlineError
from kiel.protocol.list_offsets import EARLIEST, LATEST
lazy from kiel.consuming.consumer_interface import Consumer


class TopicOffsets:
    """A timestamp is in milliseconds, EARLIEST or LATEST.

    :param find_offsets: the consumer's ListOffsets lookup, with retries
    :param listed: the partitions of a manual assignment, to which ``find_all`` is limited
    """

    def __init__(
        self,
        consumer: Consumer,
        topic: str,
        find_offsets: Callable[..., Future[Any]],
        listed: Iterable[int] | None = None,
    ) -> None:
        self.topic = topic
        self._consumer = consumer
        self._find_offsets = find_offsets
        self._listed = listed

    @gen.coroutine
    def partitions(self) -> Any:
        """Refresh the metadata, and return the topic's partitions."""
        consumer = self._consumer
        cluster = consumer.cluster
        if self.topic in cluster.topics:
            yield cluster.refresh_topic(self.topic, consumer.api_timeout_ms)
        try:
            partitions = yield cluster.topic(self.topic, max(consumer.max_wait_time, MIN_METADATA_WAIT_MS))
        except DeadlineError:
            # No broker has said that the topic is missing.
            partitions = yield cluster.topic(self.topic, consumer.api_timeout_ms)
        return partitions

    @gen.coroutine
    def confirmed_partitions(self) -> Any:
        """Like ``partitions``, for a caller that relies on the end offsets of their leaders."""
        yield self.partitions()
        return (yield self._consumer.cluster.confirm_leaders(self.topic, self._consumer.api_timeout_ms))

    @gen.coroutine
    def find_all(self, timestamp: int) -> Any:
        """Like ``find``, for every partition that the topic has now.

        LATEST is the high watermark here, because acknowledged records can follow an open transaction.
        """
        if timestamp == EARLIEST:
            partitions = yield self.partitions()
        else:
            partitions = yield self.confirmed_partitions()
        if self._listed is not None:
            partitions = set(partitions).intersection(self._listed)
        return (yield self.find(partitions, timestamp, uncommitted=True))

    @gen.coroutine
    def find(self, partitions: Iterable[int], timestamp: int, in_part: bool = False, uncommitted: bool = False) -> Any:
        """Return {partition: offset of its first record at or after `timestamp`, or else its end}.

        With `in_part`, the result omits the partitions whose leader is unreachable. Without `uncommitted`, LATEST
        follows the isolation level, so that a consumer that starts there receives an open transaction whole.
        """
        tps = [(self.topic, each) for each in partitions]
        if not tps:
            return {}
        is_time = timestamp >= 0
        # Under read_committed, a broker finds no time behind an open transaction.
        options = {"in_part": in_part, "uncommitted": uncommitted or is_time}
        # A later lookup of the ends would skip the records that arrive in between.
        ends = (yield self._find_offsets(dict.fromkeys(tps, LATEST), **options)) if is_time else {}
        found = yield self._find_offsets(dict.fromkeys(tps, timestamp), **options)
        found = {tp: result if result.offset >= 0 else ends.get(tp) for tp, result in found.items()}
        return {tp[1]: found[tp].offset for tp in sorted(found) if found[tp] is not None}
