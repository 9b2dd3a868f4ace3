"""Looks up the offsets of one topic's partitions, for `start`, seeks and bounds."""

import functools

from tornado import gen

from kiel.consuming.standalone_assignment import MIN_METADATA_WAIT_MS
from kiel.exc import DeadlineError
from kiel.protocol.list_offsets import LATEST

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Iterable, Optional  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.consuming.consumer_interface import Consumer  # noqa: F401


class TopicOffsets(object):
    """A timestamp is in milliseconds, EARLIEST or LATEST.

    :param find_offsets: the consumer's ListOffsets lookup, with retries
    :param listed: the partitions of a manual assignment, to which ``find_all`` is limited
    """

    def __init__(self, consumer, topic, find_offsets, listed=None):
        # type: (Consumer, str, Callable[..., Future[Any]], Optional[Iterable[int]]) -> None
        self.topic = topic
        self._consumer = consumer
        self._find_offsets = find_offsets
        self._listed = listed

    def uncommitted(self):
        # type: () -> TopicOffsets
        """Return a copy whose lookups see beyond open transactions, whatever the consumer's isolation level."""
        find_offsets = functools.partial(self._find_offsets, uncommitted=True)
        return TopicOffsets(self._consumer, self.topic, find_offsets, self._listed)

    @gen.coroutine
    def partitions(self):
        # type: () -> Any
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
        raise gen.Return(partitions)

    @gen.coroutine
    def find_all(self, timestamp):
        # type: (int) -> Any
        """Like ``find``, for every partition that the topic has now."""
        partitions = yield self.partitions()
        if self._listed is not None:
            partitions = set(partitions).intersection(self._listed)
        raise gen.Return((yield self.find(partitions, timestamp)))

    @gen.coroutine
    def find(self, partitions, timestamp, in_part=False):
        # type: (Iterable[int], int, bool) -> Any
        """Return {partition: offset of its first record at or after `timestamp`, or else its end}.

        With `in_part`, the result omits the partitions whose leader is unreachable.
        """
        tps = [(self.topic, each) for each in partitions]
        if not tps:
            raise gen.Return({})
        # A later lookup of the ends would skip the records that arrive in between.
        ends = (yield self._find_offsets(dict.fromkeys(tps, LATEST), in_part=in_part)) if timestamp >= 0 else {}
        found = yield self._find_offsets(dict.fromkeys(tps, timestamp), in_part=in_part)
        found = {tp: result if result.offset >= 0 else ends.get(tp) for tp, result in found.items()}
        raise gen.Return({tp[1]: found[tp].offset for tp in sorted(found) if found[tp] is not None})
