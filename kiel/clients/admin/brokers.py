"""Admin operations for brokers, partition leaders and replicas."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kiel import __version__
from kiel.clients.admin.argument_validation import broker_ids, partition_list, partition_values, texts
from kiel.clients.admin.per_resource_results import (
    Results,
    by_topic,
    checked,
    error_of,
    failures,
    first_error,
    partition_errors,
    successes,
)
from kiel.clients.admin.request_router import preliminary
from kiel.clients.admin.topics import TopicAdmin
from kiel.exc import AuthorizationError, BrokerError, KielError
from kiel.protocol import errors
from kiel.protocol.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from kiel.protocol.api_versions import ApiVersionsRequest, ApiVersionsResponse
from kiel.protocol.describe_log_dirs import DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResponse
from kiel.protocol.describe_quorum import AskedPartition, AskedTopic, DescribeQuorumRequest, DescribeQuorumResponse
from kiel.protocol.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions
from kiel.protocol.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from kiel.type_aliases import TP

# The KRaft controllers' internal topic.
METADATA_TOPIC = "__cluster_metadata"

NOT_NEEDED = errors.named("ELECTION_NOT_NEEDED").code

PREFERRED = 0
UNCLEAN = 1


class Broker(NamedTuple):
    """A broker's address. ``rack`` is None unless ``broker.rack`` is set."""

    host: str
    port: int
    rack: str | None


class Feature(NamedTuple):
    """A feature's finalized ``level`` (None if unused) and its supported range, from ``least`` to ``most``."""

    level: int | None
    least: int
    most: int


class ClusterDescription(NamedTuple):
    """The cluster ``id``, the ``controller`` id, {id: :class:`Broker`} and {name: :class:`Feature`}.

    ``controller`` is None if it is unknown. A KRaft cluster reveals it only to principals with Describe on the cluster.
    """

    id: str | None
    controller: int | None
    brokers: dict[int, Broker]
    features: dict[str, Feature]


class Reassignment(NamedTuple):
    """A partition reassignment in progress. ``replicas``, ``adding`` and ``removing`` are broker ids.

    ``copied`` is the fraction (0 to 1) of the leader's bytes on the new replicas, or None if unknown.
    """

    replicas: list[int]
    adding: list[int]
    removing: list[int]
    copied: float | None


class BrokerAdmin(TopicAdmin):
    """Describes the cluster, elects leaders and reassigns partitions."""

    async def describe_cluster(self) -> ClusterDescription:
        """Return a :class:`ClusterDescription`."""
        deadline = self._deadline()
        await self._refresh_metadata(deadline)
        reported = self.cluster
        brokers = {each.id: Broker(each.host, each.port, each.rack) for each in reported.brokers.values()}
        request = ApiVersionsRequest(client_software_name="kiel", client_software_version=__version__)
        features = await self._ask("features", self._at_any, request, deadline=deadline)
        controller = reported.controller_id
        if reported.spoken_by_all(DescribeQuorumRequest.key) is not None:
            # With KRaft, the metadata names an arbitrary broker as the controller.
            asked = [AskedTopic(topic_name=METADATA_TOPIC, partitions=[AskedPartition()])]
            quorum = await self._request_each(
                ["quorum"], self._at_any, lambda _: DescribeQuorumRequest(topics=asked), deadline=deadline
            )
            # ACLs or a hosted service may deny this request. The rest of the description does not depend on it.
            controller = successes(quorum).get("quorum")
        is_known = controller is not None and controller >= 0
        return ClusterDescription(
            reported.cluster_id, controller if is_known else None, dict(sorted(brokers.items())), features
        )

    def handle_api_versions_response(self, response: ApiVersionsResponse) -> dict[str, Any]:
        """Return {"features": {name: Feature}, or BrokerError}."""
        if response.error_code:
            return {"features": error_of(response, "features")}
        levels = {each.name: each.max_version_level for each in response.finalized_features}
        return {
            "features": {
                each.name: Feature(levels.get(each.name), each.min_version, each.max_version)
                for each in sorted(response.supported_features, key=lambda each: each.name)
            }
        }

    def handle_describe_quorum_response(self, response: DescribeQuorumResponse) -> dict[str, Any]:
        """Return {"quorum": the leader's id, or BrokerError}."""
        code = response.error_code or response.topics[0].partitions[0].error_code
        if code:
            return {"quorum": errors.exception(code, about="the controller quorum")}
        return {"quorum": response.topics[0].partitions[0].leader_id}

    async def elect_leaders(
        self, partitions: Mapping[str, Iterable[int]] | None = None, unclean: bool = False
    ) -> dict[str, dict[int, bool]]:
        """Run a preferred leader election. Requires Kafka 2.2.

        Returns {topic: {partition: whether the leader changed}}.

        :param partitions: {topic: [partitions]}; by default all, including those of internal topics
        :param unclean: elect an out-of-sync replica for each leaderless partition. Records missing from that replica
            are lost. Requires Kafka 2.4
        """
        deadline = self._deadline()

        def request(tps: list[TP] | None) -> ElectLeadersRequest:
            topics = [
                TopicPartitions(topic=topic, partitions=list(numbers))
                for topic, numbers in by_topic(dict.fromkeys(tps or ())).items()
            ]
            return ElectLeadersRequest(
                election_type=UNCLEAN if unclean else PREFERRED,
                topic_partitions=None if tps is None else topics,
                timeout_ms=self._broker_ms,
            )

        if partitions is not None:
            tps = partition_list("partitions", partitions)
            return by_topic(checked(await self._request_each(tps, self._at_controller, request, True, deadline)))
        # A request for all partitions also covers topics that ACLs hide. Its response omits unchanged partitions.
        visible = await self._all_topics(deadline)
        tps = [(name, number) for name, topic in visible.items() for number in topic.partitions]
        outcome = await self._request_each([None], self._at_controller, lambda _: request(None), True, deadline)
        if failures(outcome):
            checked(dict.fromkeys(tps, outcome[None]) or outcome)
        return by_topic(checked({**dict.fromkeys(tps, False), **outcome[None]}))

    def handle_elect_leaders_response(self, response: ElectLeadersResponse) -> Results | BrokerError | None:
        """Return {(topic, partition): whether the leader changed, or BrokerError}, or a top-level BrokerError.

        For a request for all partitions, that dict is under the key None.
        """
        if response.error_code:
            return error_of(response, "leader election")
        found = {
            (topic.topic, each.partition_id): error_of(each, "%s[%d]" % (topic.topic, each.partition_id))
            if each.error_code not in (0, NOT_NEEDED)
            else not each.error_code
            for topic in response.replica_election_results
            for each in topic.partition_result
        }
        return {None: found} if response.request.topic_partitions is None else found

    async def reassign_partitions(self, replicas: Mapping[str, Mapping[int, Sequence[int] | None]]) -> None:
        """Start a partition reassignment to {topic: {partition: [broker ids]}}. Requires Kafka 2.4.

        The first broker is the preferred leader. None instead of a list cancels a reassignment. ``reassignments()``
        reports progress.
        """
        wanted = {
            tp: None if ids is None else broker_ids("replicas", ids)
            for tp, ids in partition_values("replicas", replicas).items()
        }

        def request(these: list[TP]) -> AlterPartitionReassignmentsRequest:
            return AlterPartitionReassignmentsRequest(
                timeout_ms=self._broker_ms,
                topics=[
                    ReassignableTopic(
                        name=topic,
                        partitions=[
                            ReassignablePartition(partition_index=number, replicas=ids) for number, ids in each.items()
                        ],
                    )
                    for topic, each in by_topic({tp: wanted[tp] for tp in these}).items()
                ],
            )

        checked(await self._request_each(wanted, self._at_controller, request, True))

    def handle_alter_partition_reassignments_response(
        self, response: AlterPartitionReassignmentsResponse
    ) -> Results | BrokerError | None:
        """Return {(topic, partition): None or BrokerError}, or a top-level BrokerError."""
        return error_of(response, "reassignments") or partition_errors(response.responses)

    async def reassignments(self) -> dict[str, dict[int, Reassignment]]:
        """Return {topic: {partition: :class:`Reassignment`}} for all reassignments in progress."""
        request = ListPartitionReassignmentsRequest(timeout_ms=self._broker_ms, topics=None)
        deadline = self._deadline()
        found = await self._ask("reassignments", self._at_controller, request, deadline=deadline)
        if not found:
            return {}
        # Progress is unknown for a topic that ACLs hide, and for a broker that does not report its sizes.
        topics = successes(await self._describe_topics({topic for topic, _ in found}, preliminary(deadline)))
        by_broker = await self._describe_log_dirs(topics, deadline)
        sizes = _by_partition(successes(by_broker))
        moves = {}
        for (topic, number), each in found.items():
            replica_sizes = sizes.get((topic, number), {})
            partition = topics[topic].partitions.get(number) if topic in topics else None
            is_known = not any(isinstance(by_broker.get(broker_id), KielError) for broker_id in each.adding_replicas)
            total_bytes = len(each.adding_replicas) * (
                replica_sizes.get(partition.leader, 0) if partition and is_known else 0
            )
            copied_bytes = sum(replica_sizes.get(broker_id, 0) for broker_id in each.adding_replicas)
            copied = min(1.0, copied_bytes / total_bytes) if total_bytes else None if each.adding_replicas else 1.0
            moves[topic, number] = Reassignment(
                list(each.replicas), list(each.adding_replicas), list(each.removing_replicas), copied
            )
        return by_topic(moves)

    def handle_list_partition_reassignments_response(
        self, response: ListPartitionReassignmentsResponse
    ) -> dict[str, Any]:
        """Return {"reassignments": {(topic, partition): OngoingPartitionReassignment}, or BrokerError}."""
        if response.error_code:
            return {"reassignments": error_of(response, "reassignments")}
        found = {(topic.name, each.partition_index): each for topic in response.topics for each in topic.partitions}
        return {"reassignments": found}

    async def partition_sizes(self, topics: Iterable[str]) -> dict[str, dict[int, dict[int, int]]]:
        """Return {topic: {partition: {broker id: replica size in bytes}}}. Requires Kafka 1.0."""
        deadline = self._deadline()
        described = await self._describe_topics(texts("topics", topics), preliminary(deadline))
        # Describe on the cluster suffices, but then only a request for all topics can cover the unknown partitions.
        is_hidden = first_error(described, AuthorizationError) is not None
        by_broker = await self._describe_log_dirs(None if is_hidden else successes(described), deadline)
        sizes = by_topic(_by_partition(checked(by_broker)))
        return checked({**failures(described), **{name: each for name, each in sizes.items() if name in described}})

    async def _describe_log_dirs(self, topics: Results | None, deadline: float) -> Results:
        """Return {broker id: {(topic, partition): bytes} or KielError} for {name: Topic}, or for all topics."""
        if topics == {}:
            return {}
        asked = topics and [
            DescribableLogDirTopic(topic=name, partitions=list(topic.partitions)) for name, topic in topics.items()
        ]
        return await self._request_all_brokers(lambda: DescribeLogDirsRequest(topics=asked), deadline)

    def handle_describe_log_dirs_response(self, response: DescribeLogDirsResponse) -> dict[int, Any]:
        """Return {broker_id: {(topic, partition): bytes}, or BrokerError}."""
        if response.error_code:
            return {response.broker_id: error_of(response, "broker %d" % response.broker_id)}
        return {
            response.broker_id: {
                (topic.name, each.partition_index): each.partition_size
                for directory in response.results  # a failed disk lists no topics
                for topic in directory.topics
                for each in topic.partitions
                if not each.is_future_key
            }
        }


def _by_partition(by_broker: Results) -> dict[TP, dict[int, int]]:
    """Convert {broker id: {(topic, partition): bytes}} to {(topic, partition): {broker id: bytes}}."""
    sizes: dict[TP, dict[int, int]] = {}
    for broker_id, replicas in sorted(by_broker.items()):
        for tp, size in replicas.items():
            sizes.setdefault(tp, {})[broker_id] = size
    return sizes
