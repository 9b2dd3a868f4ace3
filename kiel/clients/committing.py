"""The offset commit and offset fetch methods of group consumers."""
import six
from tornado import gen

from kiel import futures, settings
from kiel.clients.consumer import BaseConsumer
from kiel.coordination import arguments
from kiel.coordination.transaction_input import TransactionInput
from kiel.exc import UsageError

if False:  # for type checkers only: Python 2.7 has no typing module
    from typing import Any, Dict, Iterable, Optional, Set, Union  # noqa: F401


class CommittingConsumer(BaseConsumer):
    """A consumer with committed offsets. ``_group.offsets`` is its GroupOffsets, or None until it connects."""

    autocommit = True  # whether acknowledged offsets are committed automatically
    _has_generations = False  # whether Kafka knows the group's members
    _group = None  # type: Any
    _processing = None  # type: Any  # the running process() call

    def _check_not_processing(self):
        # type: () -> None
        if self._processing is not None:
            raise UsageError("cannot consume records or commit offsets while process() is running")

    @property
    def topics_to_commit(self):
        # type: () -> Set[str]
        """The set of topics with acknowledged but uncommitted offsets."""
        offsets = self._group.offsets
        return offsets.commits.topics if offsets is not None else set()

    @futures.public_coroutine
    def commit_offsets(self, offsets=None, metadata=None):
        # type: (Union[Dict[str, Dict[int, int]], str, None], Optional[str]) -> Any
        """Commit {topic: {partition: offset of the next record}}; by default, the acknowledged offsets.

        `metadata` is the commit metadata, by default "committed by NAME". It is omitted if it is too large for the
        broker. A string as the only argument is taken as `metadata`. The offset of a delivered record is committed with
        its leader epoch, so that the next consumer can detect log truncation.

        ``pre_rebalance_callback`` may commit the partitions being revoked. A cancelled call may still commit.

        :raises DeadlineError: retries did not succeed within `api_timeout_ms`
        :raises UsageError: a partition is not assigned to this consumer
        :raises ConfigurationError: the offsets or metadata are invalid
        :raises CommitFailedError: a partition was revoked or lost before the commit
        :raises UnknownTopicError: the topic was deleted
        :raises BrokerError: a non-retriable error; the partitions that the broker accepted are committed
        """
        self.check_usable()
        self._check_not_processing()
        if isinstance(offsets, six.string_types) and metadata is None:
            offsets, metadata = None, offsets
        text = self._group.offsets.default_metadata if metadata is None else arguments.metadata(metadata)
        tps = arguments.tps(self.acknowledged if offsets is None else offsets)
        for topic, partition in tps:
            if not self._group.offsets.commits.holds((topic, partition)):
                self._reader(topic, partition)
        if tps:
            yield self._group.offsets.commit(tps, text, self.api_timeout_ms / 1000.0)

    def _transaction_input(self):
        # type: () -> TransactionInput
        """Return the TransactionInput through which a transaction commits this consumer's offsets."""
        self.check_usable()
        self._check_not_processing()
        if self._group.offsets.are_in_zookeeper:
            raise UsageError('a transaction cannot commit offsets in ZooKeeper; use offset_storage="kafka"')
        return TransactionInput(self._group)

    @futures.public_coroutine
    def committed(self, topic, partitions=None):
        # type: (str, Optional[Iterable[int]]) -> Any
        """Return {partition: the group's committed offset, or None} for `partitions`, by default all of the topic.

        Raises UsageError if a partition does not exist.
        """
        self.check_usable()
        settings.check_topic(topic)
        if partitions is None:
            partitions = yield self.cluster.topic(topic, self.api_timeout_ms)
        else:
            partitions = arguments.partitions(topic, partitions)
            yield self._check_known(topic, partitions)
        tps = {(topic, partition) for partition in partitions}
        found = yield self._group.offsets.fetch(tps, self.api_timeout_ms / 1000.0)
        raise gen.Return({partition: each and each.offset for (_, partition), each in found.items()})

    @gen.coroutine
    def _check_known(self, topic, partitions):
        # type: (str, Set[int]) -> Any
        """Raise UsageError if the topic exists but lacks any of these partitions."""
        if not partitions.issubset(self.cluster.topics.get(topic, partitions)):
            # Partitions may have been added.
            yield self.cluster.heal()
        known = self.cluster.topics.get(topic, partitions)
        if not partitions.issubset(known):
            unknown = sorted(partitions.difference(known))
            raise UsageError("topic %s has no partitions %r; its partitions are %r" % (topic, unknown, sorted(known)))

    def handle_offset_fetch_response(self, response):
        # type: (Any) -> Any
        """Return {(topic, partition): committed offset, None or BrokerError}, or a BrokerError for the group."""
        return self._group.offsets.read_fetch(response)

    def handle_offset_commit_response(self, response):
        # type: (Any) -> Any
        """Return {(topic, partition): None or BrokerError}."""
        return self._group.offsets.read_commit(response)
