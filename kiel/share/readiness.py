"""When a ShareConsumer is ready. The broker keeps its positions, and sets them at a partition's first fetch."""

from collections.abc import Collection
from typing import Any

from kiel.clients.internal import internal_api
from kiel.clients.internal.readiness import Readiness, Scope
from kiel.coordination.members.assigned_topics import AssignedTopics
from kiel.protocol.share_group_describe import ShareGroupDescribeRequest
from kiel.runtime.stored_errors import reset_traceback
from kiel.share.fetcher import ShareFetcher
from kiel.share.member import ShareContext
lazy from kiel.share.consumer import ShareConsumer


class ShareReadiness(Readiness):
    def __init__(self, consumer: ShareConsumer, group: ShareContext, fetcher: ShareFetcher) -> None:
        super().__init__(consumer, group.subscription)
        self._assigned_topics = AssignedTopics(group, ShareGroupDescribeRequest)
        self._group = group
        self._fetcher = fetcher

    def _is_starting(self) -> bool:
        consumer = self._consumer
        is_left_to_engine = internal_api.engine(consumer).is_exclusive and not internal_api.is_connected(consumer)
        return is_left_to_engine or super()._is_starting()

    def _pending(self, scope: Scope) -> str | None:
        group = self._group
        topics = scope.topics
        if topics.issuperset(group.subscription.topics):
            is_assigned = group.member.is_current
        else:
            is_assigned = group.member.assignment_for(topics) is not None
        # Every member gets a partition, but only once the coordinator has initialized the share state of its topic.
        expects_partitions = any(topic in self._consumer.cluster.topics for topic in topics)
        has_partitions = any(group.subscription.covers(topic) for topic, _ in group.assigned)
        if scope.awaits_metadata or (topics and not is_assigned) or (expects_partitions and not has_partitions):
            return "its assignment in share group %s" % group.name
        awaited = self._assigned_topics.awaited(topics)
        if awaited is not None:
            return "the assignment of topic %s in share group %s" % (awaited, group.name)
        assigned = {tp for tp in group.assigned if tp[0] in topics}
        unfetched = assigned.difference(tp[:2] for tp in self._fetcher.started)
        return "the first fetch from %s[%d]" % min(unfetched) if unfetched else None

    def _history(self) -> Any:
        return self._fetcher.last_report

    @property
    def _is_idle(self) -> bool:
        consumer = self._consumer
        return internal_api.share_delivery(consumer).call is None and not internal_api.engine(consumer).is_exclusive

    def _prompt(self) -> None:
        member = self._group.member
        if self._is_idle:
            internal_api.share_delivery(self._consumer).keep_records()
            self._fetcher.start_partitions()
            if not member.is_assigned:
                # After an error or max_poll_interval_ms, only a poll makes a member rejoin.
                member.poll_started()
                member.poll_ended()

    def _raise_errors(self, history: Any, topics: Collection[str]) -> None:
        error = self._fetcher.take_error() if self._is_idle else None
        if error is not None:
            raise reset_traceback(error)
        if self._fetcher.last_report is not history:
            raise reset_traceback(self._fetcher.last_report[0])
