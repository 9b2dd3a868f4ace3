"""Admin operations for topics."""

import asyncio
import base64
import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kiel import settings
from kiel.clients.admin import version_errors
from kiel.clients.admin.argument_validation import (
    MAX_INT32,
    Selection,
    broker_ids,
    check_mapping,
    config_text,
    partition_list,
    partition_values,
    texts,
)
from kiel.clients.admin.per_resource_results import Results, by_topic, checked, error_of, failures, is_error, successes
from kiel.clients.admin.request_router import UNKNOWN_SECONDS, RequestRouter, is_unreachable, preliminary
from kiel.exc import MOST_NAMED, BrokerError, ConfigurationError, DeadlineError, UsageError
from kiel.protocol import errors
from kiel.protocol.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from kiel.protocol.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kiel.protocol.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from kiel.protocol.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic
from kiel.protocol.primitives import NO_UUID
from kiel.protocol.structs import Struct
from kiel.runtime import clock, escaping
from kiel.type_aliases import TP

log = escaping.logger(__name__)

# Selects the cluster's default partition count or replication factor.
DEFAULT = -1

UNKNOWN = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code

# The DeleteRecords offset that deletes everything before the high watermark.
HIGH_WATERMARK = -1

# Stands for the stopped brokers that version 0 of Metadata omits from a partition's replicas.
UNKNOWN_BROKER = -1


class TopicPartition(NamedTuple):
    """A partition's ``leader`` (None if leaderless) and ``replicas``, as broker ids.

    ``isr`` lists the in-sync replicas, and ``offline`` the offline replicas. Before Kafka 0.10, ``replicas`` omits
    stopped brokers, and ``offline`` is then [-1].
    """

    leader: int | None
    replicas: list[int]
    isr: list[int]
    offline: list[int]


class Topic(NamedTuple):
    """A topic. ``partitions`` is {partition: :class:`TopicPartition`}; ``id`` is in Base64 (None before Kafka 2.8)."""

    name: str
    id: str | None
    is_internal: bool
    partitions: dict[int, TopicPartition]


class _Expected(NamedTuple):
    """What brokers must report after a change: at least this many partitions, and this topic id if it is known."""

    partitions: int
    id: str | None = None


class TopicAdmin(RequestRouter):
    """Creates, alters, deletes and describes topics."""

    async def create_topics(
        self,
        topics: str | Iterable[str],
        partitions: int | None = None,
        replication: int | None = None,
        assignment: Mapping[int, Sequence[int]] | None = None,
        configs: Mapping[str, Any] | None = None,
        validate_only: bool = False,
        exist_ok: bool = False,
    ) -> None:
        """Create one topic, or several with the same settings.

        Returns once every reachable broker knows the topics' leaders, or `api_timeout_ms` has passed.

        :param partitions: partition count; defaults to the broker setting on Kafka 2.4 and later
        :param replication: replication factor; defaults to the broker setting on Kafka 2.4 and later
        :param assignment: replica assignment, {partition: [broker ids]}, instead of `partitions` and `replication`
        :param configs: topic configs, such as {"retention.ms": 3600000}
        :param validate_only: validate the request without creating topics
        :param exist_ok: leave an existing topic unchanged, whatever its settings, instead of raising an error
        """
        names = texts("topics", topics)
        if assignment is not None and (partitions is not None or replication is not None):
            raise ConfigurationError("cannot combine assignment with partitions or replication; it determines both")
        check_mapping("assignment", assignment or {}, "{partition: [broker ids]}", Iterable)
        check_mapping("configs", configs or {}, "{config name: value}")
        topic_fields = dict(
            num_partitions=DEFAULT if partitions is None else settings.whole("partitions", partitions, 1, MAX_INT32),
            replication_factor=DEFAULT
            if replication is None
            else settings.whole("replication", replication, 1, 0x7FFF),
            assignments=[
                CreatableReplicaAssignment(partition_index=number, broker_ids=broker_ids("assignment", brokers))
                for number, brokers in sorted((assignment or {}).items())
            ],
            configs=[
                CreatableTopicConfig(name=name, value=config_text(value)) for name, value in (configs or {}).items()
            ],
        )
        topic_ids: dict[str, str | None] = {}

        def request(these: list[str]) -> CreateTopicsRequest:
            creating = CreateTopicsRequest(
                topics=[CreatableTopic(name=name, **topic_fields) for name in these],
                timeout_ms=self._broker_ms,
                validate_only=validate_only,
            )
            creating.topic_ids = topic_ids
            return creating

        deadline = self._deadline()
        results = await self._request_each(names, self._at_controller, request, not validate_only, deadline)
        if self.cluster.spoken_by_all(CreateTopicsRequest.key) is None:
            results = version_errors.reword(results, version_errors.NO_CREATE_TOPICS)
        elif not assignment and None in (partitions, replication):
            results = version_errors.reword(results, version_errors.NO_TOPIC_DEFAULTS)
        count = partitions or len(assignment or ()) or 1
        expected = {name: _Expected(count, topic_ids.get(name)) for name in successes(results)}
        for name in names if exist_ok else ():
            if is_error(results[name], "TOPIC_ALREADY_EXISTS"):
                results[name] = None
                # Another client may have created it just now, with other settings.
                expected[name] = _Expected(1)
        if not validate_only:
            await self._await_leaders(expected, deadline)
        checked(results)

    def handle_create_topics_response(self, response: CreateTopicsResponse) -> dict[str, BrokerError | None]:
        """Return {topic: None or BrokerError}."""
        # The ids distinguish the new topics from deleted ones that a stale broker still reports.
        getattr(response.request, "topic_ids", {}).update((each.name, _id(each.topic_id)) for each in response.topics)
        return _outcomes(response.topics)

    async def _await_leaders(self, expected: dict[str, _Expected], deadline: float) -> None:
        """Wait until the brokers have applied a change. It has succeeded, so a timeout is only logged."""
        brokers = list(self.cluster) if expected else []
        pending = await asyncio.gather(*[self._await_leaders_at(each, expected, deadline) for each in brokers])
        if any(pending) and not self.closing:
            names = sorted({name for each in pending for name in each})
            log.warning(
                "brokers %s did not report the leaders of topics %s within %d ms (api_timeout_ms); the change was "
                "applied, but clients may not see it yet",
                ", ".join(str(broker_id) for broker_id, each in zip(brokers, pending) if each),
                ", ".join(names[:MOST_NAMED]) + (" and more" if len(names) > MOST_NAMED else ""),
                self.api_timeout_ms,
            )

    async def _await_leaders_at(self, broker_id: int, expected: dict[str, _Expected], deadline: float) -> list[str]:
        """Poll one broker, unless it is unavailable. Return the topics that it still lacks at the deadline."""
        pending = list(expected)
        for attempt in itertools.count():
            end = min(deadline, clock.now() + self.connect_timeout_ms / 1000.0)
            # In a listing, a topic without Describe permission would look missing until the deadline.
            request = metadata_request(pending, may_list_all=False)
            found = await self._ask_once(broker_id, pending, request, False, end)
            if clock.now() >= deadline:
                break
            if is_unreachable(found[pending[0]]) or isinstance(found[pending[0]], DeadlineError):
                # If it has left the cluster, the next call need not wait for it.
                self.cluster.heal()
                return []
            pending = [name for name in pending if self._is_stale(found[name], expected[name])]
            if not (pending and await self._back_off(attempt, deadline)):
                break
        return pending

    def _is_stale(self, found: object, expected: _Expected) -> bool:
        """Whether waiting can complete a broker's Topic or error. It cannot grant Describe, or revive a replica."""
        if not isinstance(found, Topic):
            return isinstance(found, BrokerError) and found.retriable
        if len(found.partitions) < expected.partitions or (found.id and expected.id and found.id != expected.id):
            return True
        return any(
            each.leader is None and not each.offline and set(each.replicas).issubset(self.cluster.brokers)
            for each in found.partitions.values()
        )

    async def delete_topics(self, topics: str | Iterable[str]) -> None:
        """Delete one topic or several, including all their records."""

        def request(these: list[str]) -> DeleteTopicsRequest:
            return DeleteTopicsRequest(
                topics=[DeleteTopicState(name=name) for name in these], timeout_ms=self._broker_ms
            )

        checked(await self._request_each(texts("topics", topics), self._at_controller, request, True))

    def handle_delete_topics_response(self, response: DeleteTopicsResponse) -> dict[str, BrokerError | None]:
        """Return {topic: None or BrokerError}."""
        return _outcomes(response.responses)

    async def list_topics(self, internal: bool = False) -> list[str]:
        """Return the sorted topic names. `internal` includes Kafka's internal topics."""
        return [name for name, topic in (await self._all_topics()).items() if internal or not topic.is_internal]

    async def _all_topics(self, deadline: float | None = None) -> dict[str, Topic]:
        found = await self._ask(None, self._at_any, metadata_request(None), deadline=deadline)
        return dict(sorted(found.items()))

    async def describe_topics(
        self,
        topics: str | Iterable[str] | None = None,
        under_replicated: bool = False,
        unavailable: bool = False,
        internal: bool = False,
    ) -> dict[str, Topic]:
        """Return {name: :class:`Topic`} for the given topics, or for all non-internal topics.

        With filters, the result has only the partitions that match one of them, and only topics with such partitions.

        :param under_replicated: select partitions with a replica that is not in sync. Kafka 0.8.2 reveals only
            stopped replicas, not lagging ones
        :param unavailable: select partitions without a leader
        :param internal: without `topics`, include Kafka's internal topics. A filter always includes them
        """
        is_filtered = under_replicated or unavailable
        if topics is None:
            found = await self._all_topics()
            found = {name: each for name, each in found.items() if internal or is_filtered or not each.is_internal}
        else:
            found = await self._describe_topics(texts("topics", topics), self._deadline())
        for name, topic in successes(found).items() if is_filtered else ():
            matching = {
                number: each
                for number, each in topic.partitions.items()
                if (under_replicated and _is_under_replicated(each)) or (unavailable and each.leader is None)
            }
            if matching:
                found[name] = topic._replace(partitions=matching)
            else:
                del found[name]
        return checked(found)

    async def _describe_topics(self, names: Iterable[str], deadline: float) -> Results:
        """Return {name: Topic or KielError}."""
        return await self._request_each(names, self._at_any, metadata_request, deadline=deadline)

    async def _await_partition_counts(self, counts: Mapping[str, int], deadline: float) -> Results:
        """Describe {topic: expected partition count}. Retry briefly if a broker reports fewer, as it may be stale."""
        found: Results = {}
        pending = list(counts)
        end = min(deadline, clock.now() + UNKNOWN_SECONDS)
        for attempt in itertools.count():
            found.update(await self._describe_topics(pending, deadline))
            pending = [name for name, topic in successes(found).items() if len(topic.partitions) < counts[name]]
            if not (pending and await self._back_off(attempt, end)):
                break
        return found

    def handle_metadata_response(self, response: MetadataResponse) -> dict[Any, Any]:
        """Return {topic: Topic or BrokerError}, or {None: {topic: Topic}} for a request for all topics."""
        version = response.decoded_version
        if response.request.topics is None:
            # Omit topics that are being deleted. A topic with any other error still exists.
            return {None: {each.name: _topic(each, version) for each in response.topics if each.error_code != UNKNOWN}}
        return {each.name: error_of(each, each.name) or _topic(each, version) for each in response.topics}

    async def _select_partitions(self, topics: Selection, deadline: float) -> Results:
        """Return {(topic, partition): None or KielError}, and {topic: KielError} for those that cannot be described."""
        named = by_topic(dict.fromkeys(partition_list("topics", topics))) if isinstance(topics, Mapping) else None
        if named is None:
            counts = dict.fromkeys(texts("topics", topics), 0)
        else:
            counts = {name: max(numbers) + 1 for name, numbers in named.items()}
        described = await self._await_partition_counts(counts, preliminary(deadline))
        results = failures(described)
        for name, topic in successes(described).items():
            chosen = topic.partitions if named is None else named[name]
            missing = sorted(set(chosen).difference(topic.partitions))
            results.update({(name, number): None for number in chosen})
            if missing:
                text = "topic %s has no partitions %r; its partitions are %r" % (name, missing, list(topic.partitions))
                results.update({(name, number): UsageError(text) for number in missing})
        return results

    async def create_partitions(
        self,
        totals: Mapping[str, int],
        assignment: Mapping[str, Sequence[Sequence[int]]] | None = None,
        validate_only: bool = False,
        exist_ok: bool = False,
    ) -> None:
        """Increase partition counts to {topic: new total}. Requires Kafka 1.0.

        This changes which partition a key maps to. `assignment` optionally places the new replicas: {topic: [[broker
        ids] for each new partition]}. With `exist_ok`, a topic that already has at least that many is not an error.

        Returns once every reachable broker knows the new partitions' leaders, or `api_timeout_ms` has passed.
        """
        check_mapping("totals", totals, "{topic: partition count}")
        for topic, total in totals.items():
            settings.whole("the partition count of topic %s" % topic, total, 1, MAX_INT32)
        check_mapping("assignment", assignment or {}, "{topic: [[broker ids] for each new partition]}", Iterable)
        replicas = {
            topic: [CreatePartitionsAssignment(broker_ids=broker_ids("assignment", brokers)) for brokers in added]
            for topic, added in (assignment or {}).items()
        }

        def request(these: list[str]) -> CreatePartitionsRequest:
            return CreatePartitionsRequest(
                topics=[
                    CreatePartitionsTopic(name=name, count=totals[name], assignments=replicas.get(name))
                    for name in these
                ],
                timeout_ms=self._broker_ms,
                validate_only=validate_only,
            )

        names = texts("totals", totals)
        deadline = self._deadline()
        results = await self._request_each(names, self._at_controller, request, not validate_only, deadline)
        if exist_ok:
            rejected = {name: totals[name] for name in names if is_error(results[name], "INVALID_PARTITIONS")}
            described = successes(await self._await_partition_counts(rejected, deadline))
            results.update({name: None for name, topic in described.items() if len(topic.partitions) >= totals[name]})
        if not validate_only:
            await self._await_leaders({name: _Expected(totals[name]) for name in successes(results)}, deadline)
        checked(results)

    def handle_create_partitions_response(self, response: CreatePartitionsResponse) -> dict[str, BrokerError | None]:
        """Return {topic: None or BrokerError}."""
        return _outcomes(response.results)

    async def delete_records(self, offsets: Mapping[str, Mapping[int, int | None]]) -> dict[str, dict[int, int]]:
        """Delete the records before {topic: {partition: offset}}. None deletes all of a partition's records.

        Returns {topic: {partition: new log start offset}}.
        """
        wanted = {
            tp: HIGH_WATERMARK if offset is None else settings.offset("offset", offset)
            for tp, offset in partition_values("offsets", offsets).items()
        }

        def request(these: list[TP]) -> DeleteRecordsRequest:
            parts = by_topic({tp: wanted[tp] for tp in these})
            return DeleteRecordsRequest(
                topics=[
                    DeleteRecordsTopic(
                        name=topic,
                        partitions=[
                            DeleteRecordsPartition(partition_index=number, offset=to) for number, to in each.items()
                        ],
                    )
                    for topic, each in parts.items()
                ],
                timeout_ms=self._broker_ms,
            )

        return by_topic(checked(await self._request_each(wanted, self._at_leaders, request, True)))

    def handle_delete_records_response(self, response: DeleteRecordsResponse) -> dict[TP, Any]:
        """Return {(topic, partition): log start offset or BrokerError}."""
        return {
            (topic.name, each.partition_index): error_of(each, "%s[%d]" % (topic.name, each.partition_index))
            or each.low_watermark
            for topic in response.topics
            for each in topic.partitions
        }


def metadata_request(names: list[str] | None, may_list_all: bool = True) -> MetadataRequest:
    """Build a Metadata request for `names` (None for all topics) with auto-creation disabled."""
    topics = None if names is None else [MetadataRequestTopic(name=name) for name in names]
    request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
    request.may_list_all = may_list_all
    return request


def _is_under_replicated(partition: TopicPartition) -> bool:
    return len(partition.isr) < len(partition.replicas) or UNKNOWN_BROKER in partition.offline


def _topic(reported: MetadataResponseTopic, version: int | None) -> Topic:
    partitions = {
        each.partition_index: TopicPartition(
            each.leader_id if each.leader_id >= 0 else None,
            list(each.replica_nodes),
            list(each.isr_nodes),
            # Version 0 reports a stopped broker only as REPLICA_NOT_AVAILABLE or LEADER_NOT_AVAILABLE.
            [UNKNOWN_BROKER] if version == 0 and each.error_code else list(each.offline_replicas),
        )
        for each in sorted(reported.partitions, key=lambda each: each.partition_index)
    }
    return Topic(reported.name, _id(reported.topic_id), reported.is_internal, partitions)


def _id(topic_id: bytes) -> str | None:
    return None if topic_id == NO_UUID else base64.urlsafe_b64encode(topic_id).decode("ascii").rstrip("=")


def _outcomes(results: Iterable[Struct]) -> dict[str, BrokerError | None]:
    return {each.name: error_of(each, each.name) for each in results}
