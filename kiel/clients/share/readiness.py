"""When a ShareConsumer is ready. The broker keeps its positions, and sets them at a partition's first fetch."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Optional

from kiel.clients import internal_api
from kiel.clients.readiness import Readiness
from kiel.share.fetcher import ShareFetcher
from kiel.share.member import ShareContext

if TYPE_CHECKING:
    from kiel.clients.share import ShareConsumer


class ShareReadiness(Readiness):
    def __init__(self, consumer: ShareConsumer, group: ShareContext, fetcher: ShareFetcher) -> None:
        super().__init__(consumer)
        self._group = group
        self._fetcher = fetcher

    def _process_failure(self) -> Any:
        return internal_api.processing_failure(self._consumer)

    def _is_starting(self) -> bool:
        consumer = self._consumer
        is_left_to_process = internal_api.is_processing(consumer) and not internal_api.is_connected(consumer)
        return is_left_to_process or super()._is_starting()

    def _pending(self) -> Optional[str]:
        group = self._group
        topics = group.subscription.topics
        # Every member gets a partition, but only once the coordinator has initialized the share state of its topic.
        expects_partitions = any(topic in self._consumer.cluster.topics for topic in topics)
        assigned = {tp for tp in group.assigned if group.subscription.covers(tp[0])}
        is_current = group.member.is_current and not group.subscription.awaits_metadata
        if (topics and not is_current) or (expects_partitions and not assigned):
            return "its assignment in share group %s" % group.name
        unfetched = assigned.difference(tp[:2] for tp in self._fetcher.started)
        return "the first fetch from %s[%d]" % min(unfetched) if unfetched else None

    def _history(self) -> Any:
        return self._fetcher.last_report

    @property
    def _is_idle(self) -> bool:
        consumer = self._consumer
        return internal_api.share_delivery(consumer).call is None and not internal_api.is_processing(consumer)

    def _prompt(self) -> None:
        member = self._group.member
        if self._is_idle:
            internal_api.share_delivery(self._consumer).keep_records()
            self._fetcher.start_partitions()
            if not member.is_assigned:
                # After an error or max_poll_interval_ms, only a poll makes a member rejoin.
                member.poll_started()
                member.poll_ended()

    def _raise_errors(self, history: Any) -> None:
        error = self._fetcher.take_error() if self._is_idle else None
        if error is not None:
            raise error
        if self._fetcher.last_report is not history:
            raise self._fetcher.last_report[0]
