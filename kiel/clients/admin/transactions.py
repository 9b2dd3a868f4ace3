"""Admin operations for transactions."""

import functools
from collections.abc import Iterable
from typing import Any, NamedTuple

from kiel import settings
from kiel.clients.admin.argument_validation import state_names, texts
from kiel.clients.admin.per_resource_results import Results, checked, error_of
from kiel.clients.admin.request_router import RequestRouter
from kiel.protocol.coordinator import TRANSACTION
from kiel.protocol.describe_transactions import DescribeTransactionsRequest, DescribeTransactionsResponse
from kiel.protocol.list_transactions import ListTransactionsRequest, ListTransactionsResponse

STATES = ("Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", "PrepareEpochFence")


class TransactionListing(NamedTuple):
    """A transactional ``id`` and the ``state`` of its latest transaction. ``coordinator`` is a broker id."""

    id: str
    state: str
    producer_id: int
    coordinator: int


class TransactionDescription(NamedTuple):
    """The latest transaction of a transactional ``id``.

    ``start_time_ms`` is in milliseconds since 1970, or None if none has begun. ``partitions`` is {topic: [partitions]}
    while the transaction is open.
    """

    id: str
    state: str
    producer_id: int
    producer_epoch: int
    coordinator: int
    timeout_ms: int
    start_time_ms: int | None
    partitions: dict[str, list[int]]


class TransactionAdmin(RequestRouter):
    """Lists and describes transactions."""

    async def list_transactions(
        self,
        states: str | Iterable[str] | None = None,
        producer_ids: int | Iterable[int] | None = None,
        min_duration_ms: int | None = None,
    ) -> dict[str, TransactionListing]:
        """Return {transactional id: :class:`TransactionListing`}. Requires Kafka 3.0.

        :param states: only these states, such as "Ongoing"
        :param producer_ids: only these producers
        :param min_duration_ms: only transactions that began more than this long ago. Requires Kafka 3.8
        """
        ids = [producer_ids] if isinstance(producer_ids, int) else producer_ids or ()
        return await self._list_transactions(
            self._deadline(),
            state_filters=state_names(states, STATES),
            producer_id_filters=[settings.offset("producer_ids", each) for each in ids],
            duration_filter=-1 if min_duration_ms is None else settings.offset("min_duration_ms", min_duration_ms),
        )

    async def _list_transactions(self, deadline: float, **filters: Any) -> dict[str, TransactionListing]:
        by_broker = checked(await self._request_all_brokers(lambda: ListTransactionsRequest(**filters), deadline))
        return dict(sorted(item for listed in by_broker.values() for item in listed.items()))

    def handle_list_transactions_response(self, response: ListTransactionsResponse) -> dict[int, Any]:
        """Return {broker id: {transactional id: TransactionListing} or BrokerError}."""
        broker_id = response.broker_id
        listings = [
            TransactionListing(each.transactional_id, each.transaction_state, each.producer_id, broker_id)
            for each in response.transaction_states
        ]
        return {broker_id: error_of(response, "broker %d" % broker_id) or {each.id: each for each in listings}}

    async def describe_transactions(self, ids: str | Iterable[str]) -> dict[str, TransactionDescription]:
        """Return {transactional id: :class:`TransactionDescription`} for one id or several. Requires Kafka 3.0."""
        return checked(await self._describe_transactions(texts("ids", ids), self._deadline()))

    async def _describe_transactions(self, ids: list[str], deadline: float) -> Results:
        route = functools.partial(self._at_coordinators, key_type=TRANSACTION)
        return await self._request_each(
            ids, route, lambda these: DescribeTransactionsRequest(transactional_ids=these), deadline=deadline
        )

    def handle_describe_transactions_response(self, response: DescribeTransactionsResponse) -> dict[str, Any]:
        """Return {transactional id: TransactionDescription or BrokerError}."""
        return {
            each.transactional_id: error_of(each, each.transactional_id)
            or TransactionDescription(
                each.transactional_id,
                each.transaction_state,
                each.producer_id,
                each.producer_epoch,
                response.broker_id,
                each.transaction_timeout_ms,
                each.transaction_start_time_ms if each.transaction_start_time_ms >= 0 else None,
                {topic.topic: sorted(topic.partitions) for topic in each.topics},
            )
            for each in response.transaction_states
        }
