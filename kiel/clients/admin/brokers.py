"""Admin operations for brokers, partition leaders and replicas."""

from __future__ import annotations

from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Tuple

from kiel import __version__, futures
from kiel.clients.admin.routing import by_topic, checked, error_of
from kiel.clients.admin.topics import TopicAdmin
from kiel.protocol import errors
from kiel.protocol.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from kiel.protocol.api_versions import ApiVersionsRequest
from kiel.protocol.describe_log_dirs import DescribableLogDirTopic, DescribeLogDirsRequest
from kiel.protocol.describe_quorum import AskedPartition, AskedTopic, DescribeQuorumRequest
from kiel.protocol.elect_leaders import ElectLeadersRequest, TopicPartitions
from kiel.protocol.list_partition_reassignments import ListPartitionReassignmentsRequest

TP = Tuple[str, int]

# The KRaft controllers' internal topic.
METADATA_TOPIC = "__cluster_metadata"

NOT_NEEDED = errors.named("ELECTION_NOT_NEEDED").code

PREFERRED, UNCLEAN = 0, 1


class Broker(NamedTuple):
    """A broker's address. ``rack`` is None unless ``broker.rack`` is set."""

    host: str
    port: int
    rack: Optional[str]


class Feature(NamedTuple):
    """A feature's finalized ``level`` (None if unused) and its supported range, from ``least`` to ``most``."""

    level: Optional[int]
    least: int
    most: int


class ClusterDescription(NamedTuple):
    """The cluster ``id``, the ``controller`` id, {id: :class:`Broker`} and {name: :class:`Feature`}."""

    id: Optional[str]
    controller: Optional[int]
    brokers: Dict[int, Broker]
    features: Dict[str, Feature]


class Reassignment(NamedTuple):
    """A partition reassignment in progress. ``replicas``, ``adding`` and ``removing`` are broker ids.

    ``copied`` is the fraction (0 to 1) of the leader's bytes on the new replicas, or None if unknown.
    """

    replicas: List[int]
    adding: List[int]
    removing: List[int]
    copied: Optional[float]


class BrokerAdmin(TopicAdmin):
    """Describes the cluster, elects leaders and reassigns partitions."""

    async def describe_cluster(self) -> ClusterDescription:
        """Return a :class:`ClusterDescription`."""
        await futures.shielded(self.cluster.refresh())
        reported = self.cluster
        brokers = {each.id: Broker(each.host, each.port, each.rack) for each in reported.brokers.values()}
        request = ApiVersionsRequest(client_software_name="kiel", client_software_version=__version__)
        features = await self._ask("features", self._at_any, request)
        controller = reported.controller_id
        if reported.spoken_by_all(DescribeQuorumRequest.key) is not None:
            # With KRaft, the metadata names an arbitrary broker as the controller.
            asked = [AskedTopic(topic_name=METADATA_TOPIC, partitions=[AskedPartition()])]
            controller = await self._ask("quorum", self._at_any, DescribeQuorumRequest(topics=asked))
        is_known = controller is not None and controller >= 0
        return ClusterDescription(
            reported.cluster_id, controller if is_known else None, dict(sorted(brokers.items())), features
        )

    def handle_api_versions_response(self, response: Any) -> Dict[str, Any]:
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

    def handle_describe_quorum_response(self, response: Any) -> Dict[str, Any]:
        """Return {"quorum": the leader's id, or BrokerError}."""
        code = response.error_code or response.topics[0].partitions[0].error_code
        if code:
            return {"quorum": errors.exception(code, about="the controller quorum")}
        return {"quorum": response.topics[0].partitions[0].leader_id}

    async def elect_leaders(
        self, partitions: Optional[Mapping[str, Iterable[int]]] = None, unclean: bool = False
    ) -> Dict[str, Dict[int, bool]]:
        """Run a preferred leader election. Requires Kafka 2.2.

        Returns {topic: {partition: whether the leader changed}}.

        :param partitions: {topic: [partitions]}; all by default
        :param unclean: elect an out-of-sync replica for each leaderless partition. Records missing from that replica
            are lost. Requires Kafka 2.4
        """
        if partitions is None:
            partitions = {name: topic.partitions for name, topic in (await self.describe_topics()).items()}
        tps = [(topic, number) for topic, numbers in partitions.items() for number in numbers]

        def request(these: List[TP]) -> ElectLeadersRequest:
            return ElectLeadersRequest(
                election_type=UNCLEAN if unclean else PREFERRED,
                topic_partitions=[
                    TopicPartitions(topic=topic, partitions=list(each))
                    for topic, each in by_topic(dict.fromkeys(these)).items()
                ],
                timeout_ms=self._broker_ms,
            )

        return by_topic(checked(await self._ask_each(tps, self._at_controller, request, True)))

    def handle_elect_leaders_response(self, response: Any) -> Any:
        """Return {(topic, partition): whether the leader changed, or BrokerError}, or a top-level BrokerError."""
        if response.error_code:
            return error_of(response, "leader election")
        return {
            (topic.topic, each.partition_id): error_of(each, "%s[%d]" % (topic.topic, each.partition_id))
            if each.error_code not in (0, NOT_NEEDED)
            else not each.error_code
            for topic in response.replica_election_results
            for each in topic.partition_result
        }

    async def reassign_partitions(self, replicas: Mapping[str, Mapping[int, Optional[Sequence[int]]]]) -> None:
        """Start a partition reassignment to {topic: {partition: [broker ids]}}. Requires Kafka 2.4.

        The first broker is the preferred leader. None instead of a list cancels a reassignment. ``reassignments()``
        reports progress.
        """
        wanted = {(topic, number): ids for topic, each in replicas.items() for number, ids in each.items()}

        def request(these: List[TP]) -> AlterPartitionReassignmentsRequest:
            return AlterPartitionReassignmentsRequest(
                timeout_ms=self._broker_ms,
                topics=[
                    ReassignableTopic(
                        name=topic,
                        partitions=[
                            ReassignablePartition(partition_index=number, replicas=ids and list(ids))
                            for number, ids in each.items()
                        ],
                    )
                    for topic, each in by_topic({tp: wanted[tp] for tp in these}).items()
                ],
            )

        checked(await self._ask_each(wanted, self._at_controller, request, True))

    def handle_alter_partition_reassignments_response(self, response: Any) -> Any:
        """Return {(topic, partition): None or BrokerError}, or a top-level BrokerError."""
        if response.error_code:
            return error_of(response, "reassignments")
        return {
            (topic.name, each.partition_index): error_of(each, "%s[%d]" % (topic.name, each.partition_index))
            for topic in response.responses
            for each in topic.partitions
        }

    async def reassignments(self) -> Dict[str, Dict[int, Reassignment]]:
        """Return {topic: {partition: :class:`Reassignment`}} for all reassignments in progress."""
        request = ListPartitionReassignmentsRequest(timeout_ms=self._broker_ms, topics=None)
        found = await self._ask("reassignments", self._at_controller, request)
        if not found:
            return {}
        sizes = await self.partition_sizes({topic for topic, _ in found})
        topics = await self.describe_topics({topic for topic, _ in found})
        moves = {}
        for (topic, number), each in found.items():
            held = sizes.get(topic, {}).get(number, {})
            leader = topics[topic].partitions[number].leader
            whole = len(each.adding_replicas) * (0 if leader is None else held.get(leader, 0))
            there = sum(held.get(broker_id, 0) for broker_id in each.adding_replicas)
            copied = min(1.0, there / whole) if whole else None if each.adding_replicas else 1.0
            moves[topic, number] = Reassignment(
                list(each.replicas), list(each.adding_replicas), list(each.removing_replicas), copied
            )
        return by_topic(moves)

    def handle_list_partition_reassignments_response(self, response: Any) -> Dict[str, Any]:
        """Return {"reassignments": {(topic, partition): OngoingPartitionReassignment}, or BrokerError}."""
        if response.error_code:
            return {"reassignments": error_of(response, "reassignments")}
        found = {(topic.name, each.partition_index): each for topic in response.topics for each in topic.partitions}
        return {"reassignments": found}

    async def partition_sizes(self, topics: Iterable[str]) -> Dict[str, Dict[int, Dict[int, int]]]:
        """Return {topic: {partition: {broker id: replica size in bytes}}}. Requires Kafka 1.0."""
        described = await self.describe_topics(topics)
        asked = [
            DescribableLogDirTopic(topic=name, partitions=list(topic.partitions)) for name, topic in described.items()
        ]
        reported = await self._ask_all(lambda: DescribeLogDirsRequest(topics=asked))
        sizes: Dict[TP, Dict[int, int]] = {}
        for broker_id, held in sorted(reported.items()):
            for tp, size in held.items():
                sizes.setdefault(tp, {})[broker_id] = size
        return by_topic(sizes)

    def handle_describe_log_dirs_response(self, response: Any) -> Dict[int, Any]:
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
