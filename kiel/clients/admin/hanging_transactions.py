"""Admin operations that find and abort hanging transactions (KIP-664).

A transaction hangs if it is open on a partition, but its coordinator does not list that partition. The coordinator then
never writes a marker there, not even at the transaction timeout.
"""

import time
import uuid
from typing import Any, NamedTuple

from kiel import settings
from kiel.clients.admin.argument_validation import MAX_INT32, Selection
from kiel.clients.admin.per_resource_results import (
    Results,
    by_topic,
    checked,
    error_of,
    failures,
    is_error,
    partition_errors,
    successes,
)
from kiel.clients.admin.request_router import preliminary
from kiel.clients.admin.topics import TopicAdmin
from kiel.clients.admin.transactions import TransactionAdmin, TransactionDescription
from kiel.exc import AuthorizationError, KielError, UsageError
from kiel.protocol.describe_producers import DescribeProducersRequest, DescribeProducersResponse, TopicRequest
from kiel.protocol.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from kiel.type_aliases import TP

# The default of the brokers' transaction.max.timeout.ms.
MAX_TRANSACTION_TIMEOUT_MS = 900000

# The leaders of this internal topic are the transaction coordinators.
STATE_TOPIC = "__transaction_state"

NOT_FOUND = "TRANSACTIONAL_ID_NOT_FOUND"


class HangingTransaction(NamedTuple):
    """A transaction that is open on a partition from ``start_offset``, and that no coordinator will end.

    ``last_timestamp`` is the timestamp of the producer's last record there, in milliseconds since 1970.
    ``coordinator_epoch`` is -1 if the partition has no marker for this producer. ``transactional_id`` is None if no
    coordinator knows the producer.
    """

    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    start_offset: int
    last_timestamp: int
    transactional_id: str | None


class HangingTransactionAdmin(TopicAdmin, TransactionAdmin):
    """Compares the open transactions of partitions with the state of their coordinators."""

    async def find_hanging_transactions(
        self,
        topics: Selection | None = None,
        broker: int | None = None,
        max_transaction_timeout_ms: float = MAX_TRANSACTION_TIMEOUT_MS,
    ) -> dict[str, dict[int, list[HangingTransaction]]]:
        """Return {topic: {partition: [:class:`HangingTransaction`]}} for affected partitions. Requires Kafka 3.0.

        A transaction that its coordinator will still commit or abort is never included, however old it is.
        Brokers omit the transactional ids that a principal may not describe, and those whose coordinator is offline. If
        no coordinator lists a producer and kiel detects either condition, this call and `abort_transaction` raise an
        error. kiel cannot detect a DENY rule for particular ids.

        :param topics: one name, several names or {topic: [partitions]}; by default all, including internal topics
        :param broker: only partitions with a replica on this broker
        :param max_transaction_timeout_ms: skip transactions whose last record is younger than this; 0 skips none
        """
        min_age_ms = settings.number("max_transaction_timeout_ms", max_transaction_timeout_ms, 0)
        deadline = self._deadline()
        results = await self._partitions_to_search(topics, broker, deadline)
        results.update(await self._open_transactions(list(successes(results)), preliminary(deadline)))
        cutoff = time.time() * 1000 - min_age_ms
        candidates = {
            tp: [each for each in found if not min_age_ms or each.last_timestamp < cutoff]
            for tp, found in successes(results).items()
        }
        results.update(await self._hanging(candidates, deadline))
        if failures(results):
            checked(results)
        return by_topic({tp: found for tp, found in results.items() if found})

    async def abort_transaction(self, topic: str, partition: int, start_offset: int) -> HangingTransaction:
        """Abort the hanging transaction that starts at an offset, and return it. Requires Kafka 3.0.

        ``read_committed`` consumers then skip its records on this partition. This cannot be undone.

        :raises UsageError: no open transaction starts at that offset, or the transaction is not hanging
        """
        deadline = self._deadline()
        found = await self._hanging_at(topic, partition, start_offset, deadline)
        marker = WritableTxnMarker(
            producer_id=found.producer_id,
            producer_epoch=found.producer_epoch,
            transaction_result=False,
            topics=[WritableTxnMarkerTopic(name=topic, partition_indexes=[partition])],
            # A higher epoch than the partition has seen could fence the real coordinator.
            coordinator_epoch=max(0, found.coordinator_epoch),
        )
        await self._ask((topic, partition), self._at_leaders, WriteTxnMarkersRequest(markers=[marker]), True, deadline)
        return found

    def handle_write_txn_markers_response(self, response: WriteTxnMarkersResponse) -> dict[TP, Any]:
        """Return {(topic, partition): None or BrokerError}."""
        return partition_errors(topic for marker in response.markers for topic in marker.topics)

    async def _hanging_at(self, topic: str, partition: int, start_offset: int, deadline: float) -> HangingTransaction:
        """Return the hanging transaction that starts at an offset, or raise UsageError."""
        settings.offset("start_offset", start_offset)
        (tp,) = checked(await self._select_partitions({settings.text("topic", topic): [partition]}, deadline))
        opened = checked(await self._open_transactions([tp], deadline))[tp]
        candidates = [each for each in opened if each.start_offset == start_offset]
        if not candidates:
            starts = ", ".join(str(each.start_offset) for each in opened) or "none"
            text = "no open transaction starts at offset %d of %s[%d]; start offsets of open transactions: %s"
            raise UsageError(text % (start_offset, topic, partition, starts))
        hanging: list[HangingTransaction] = checked(await self._hanging({tp: candidates}, deadline))[tp]
        if not hanging:
            raise UsageError(
                "the transaction of producer %d at offset %d of %s[%d] is not hanging; unless it has just ended, "
                "wait for its producer or its transaction timeout to end it"
                % (candidates[0].producer_id, start_offset, topic, partition)
            )
        return hanging[0]

    async def _partitions_to_search(self, topics: Selection | None, broker: int | None, deadline: float) -> Results:
        """Return {(topic, partition): None}, and a KielError for each topic or partition that cannot be described."""
        if broker is not None:
            await self._refresh_metadata(deadline)
            checked(await self._at_brokers([settings.whole("broker", broker, 0, MAX_INT32)]))
        selected = None if topics is None else await self._select_partitions(topics, deadline)
        if selected is not None and broker is None:
            return selected
        tps = [
            (name, number)
            for name, topic in (await self._all_topics(deadline)).items()
            for number, each in topic.partitions.items()
            if (broker is None or broker in each.replicas) and (selected is None or (name, number) in selected)
        ]
        return {**dict.fromkeys(tps), **failures(selected or {})}

    async def _open_transactions(self, tps: list[TP], deadline: float) -> Results:
        """Return {(topic, partition): [HangingTransaction] or KielError} for all open transactions, hanging or not."""

        def request(these: list[TP]) -> DescribeProducersRequest:
            topics = by_topic(dict.fromkeys(these))
            return DescribeProducersRequest(
                topics=[TopicRequest(name=name, partition_indexes=list(numbers)) for name, numbers in topics.items()]
            )

        return await self._request_each(tps, self._at_leaders, request, deadline=deadline)

    def handle_describe_producers_response(self, response: DescribeProducersResponse) -> dict[TP, Any]:
        """Return {(topic, partition): [a HangingTransaction for each open transaction], or BrokerError}."""
        return {
            (topic.name, each.partition_index): error_of(each, "%s[%d]" % (topic.name, each.partition_index))
            or [
                HangingTransaction(
                    producer.producer_id,
                    producer.producer_epoch,
                    producer.coordinator_epoch,
                    producer.current_txn_start_offset,
                    producer.last_timestamp,
                    None,
                )
                for producer in sorted(each.active_producers, key=lambda one: one.current_txn_start_offset)
                if producer.current_txn_start_offset >= 0
            ]
            for topic in response.topics
            for each in topic.partitions
        }

    async def _hanging(self, candidates: dict[TP, list[HangingTransaction]], deadline: float) -> Results:
        """Return {(topic, partition): the candidates that are hanging, or KielError}."""
        producer_ids = {each.producer_id for found in candidates.values() for each in found}
        known = await self._transactions_of(sorted(producer_ids), deadline) if producer_ids else {}
        tracked = {
            (producer_id, (topic, number))
            for producer_id, each in known.items()
            for topic, numbers in each.partitions.items()
            for number in numbers
        }
        suspects = {
            (tp, each.producer_id, each.start_offset)
            for tp, found in candidates.items()
            for each in found
            if (each.producer_id, tp) not in tracked
        }
        # A healthy transaction that ended between the two lookups is not tracked either, so ask the leaders again.
        results = await self._open_transactions(sorted({tp for tp, _, _ in suspects}), deadline)
        ids = {producer_id: each.id for producer_id, each in known.items()}
        for tp, opened in successes(results).items():
            results[tp] = [
                each._replace(transactional_id=ids.get(each.producer_id))
                for each in opened
                if (tp, each.producer_id, each.start_offset) in suspects
            ]
        return {tp: results.get(tp, []) for tp in candidates}

    async def _transactions_of(self, producer_ids: list[int], deadline: float) -> dict[int, TransactionDescription]:
        """Return {producer id: its latest transaction}, without the producers that no coordinator knows."""
        listed = await self._list_transactions(deadline, producer_id_filters=producer_ids)
        described = await self._describe_transactions(list(listed), deadline)
        described = checked({name: each for name, each in described.items() if not is_error(each, NOT_FOUND)})
        known = {each.producer_id: each for each in described.values()}
        if not set(producer_ids).issubset(known):
            await self._check_listing_is_complete(deadline)
        return known

    async def _check_listing_is_complete(self, deadline: float) -> None:
        """Raise an error if ListTransactions may have omitted an id, whose transaction would then seem to hang.

        Brokers silently omit the ids that the principal may not describe, and those without a coordinator.
        """
        # Only a permission for all transactional ids covers a random one.
        probe = uuid.uuid4().hex
        result = (await self._describe_transactions([probe], deadline))[probe]
        if isinstance(result, AuthorizationError):
            text = "cannot tell whether a transaction is hanging; grant Describe on all transactional ids"
            raise AuthorizationError(result.code, result.name, False, text=text)
        if isinstance(result, KielError) and not is_error(result, NOT_FOUND):
            raise result
        # ACLs may hide this topic.
        for topic in successes(await self._describe_topics([STATE_TOPIC], deadline)).values():
            if any(each.leader is None for each in topic.partitions.values()):
                raise KielError(
                    "cannot tell whether a transaction is hanging while a partition of %s has no leader; restore its "
                    "brokers first" % STATE_TOPIC
                )
