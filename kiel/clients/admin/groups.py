"""Admin operations for consumer groups, whether Kafka or ZooKeeper coordinates them."""

from __future__ import annotations

from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Tuple, Union

from kiel import settings
from kiel.clients.admin.routing import by_topic, checked, error_of
from kiel.clients.admin.topics import TopicAdmin, texts
from kiel.exc import KielError, ProtocolError, UsageError
from kiel.protocol import errors
from kiel.protocol.consumer_group_describe import ConsumerGroupDescribeRequest
from kiel.protocol.consumer_protocol import ConsumerProtocolAssignment
from kiel.protocol.delete_groups import DeleteGroupsRequest
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.protocol.leave_group import LeaveGroupRequest, MemberIdentity
from kiel.protocol.list_groups import ListGroupsRequest
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic
from kiel.zookeeper.observer import Observer

# The ``kind`` of a GroupedConsumer group.
ZOOKEEPER = "zookeeper"

NOT_FOUND = errors.named("GROUP_ID_NOT_FOUND").code
SWITCHED_OFF = errors.named("UNSUPPORTED_VERSION").code
DEAD = "Dead"

# The first LeaveGroup version with several members and a result for each.
_BY_INSTANCE = 3

# The protocol type of consumer groups.
CONSUMERS = "consumer"

# The prefix of the commit metadata that kiel's consumers write.
COMMIT_METADATA_PREFIX = "committed by "

# The maximum number of member hosts in an error message.
MOST_NAMED = 5

TP = Tuple[str, int]


class GroupListing(NamedTuple):
    """A consumer group's ``state`` ("Stable", "Empty", ...; None before Kafka 2.6) and ``kind``.

    The kind is "classic", "consumer" (KIP-848) or another Kafka group type, or "zookeeper" for a GroupedConsumer group.
    """

    name: str
    state: Optional[str]
    kind: str


class GroupMember(NamedTuple):
    """A consumer group member. ``partitions`` is its assignment, {topic: [partitions]}. Unknown fields are None."""

    id: str
    client_id: Optional[str]
    host: Optional[str]
    instance_id: Optional[str]
    partitions: Dict[str, List[int]]


class Group(NamedTuple):
    """A consumer group and its members. ``protocol`` is the assignor, and ``coordinator`` is a broker id.

    ``protocol_type`` is "consumer" for consumer groups, and empty if Kafka only stores the group's offsets.
    """

    name: str
    state: str
    kind: str
    protocol_type: str
    protocol: str
    coordinator: Optional[int]
    members: List[GroupMember]


class GroupAdmin(TopicAdmin):
    """Lists, describes and deletes groups. ``_observer`` reads ZooKeeper groups, and is None without `zk_hosts`."""

    _observer: Optional[Observer]

    async def list_groups(self) -> Dict[str, GroupListing]:
        """Return {name: :class:`GroupListing`} for all groups, including ZooKeeper groups if `zk_hosts` is set."""
        reported = await self._ask_all(ListGroupsRequest)
        found = {name: each for listed in reported.values() for name, each in listed.items()}
        if self._observer is not None:
            for name in await self._observer.groups():
                members = await self._observer.members(name)
                found[name] = GroupListing(name, "Stable" if members else "Empty", ZOOKEEPER)
        return dict(sorted(found.items()))

    def handle_list_groups_response(self, response: Any) -> Dict[int, Any]:
        """Return {broker_id: {name: GroupListing} or BrokerError}."""
        if response.error_code:
            return {response.broker_id: error_of(response, "broker %d" % response.broker_id)}
        groups = {
            each.group_id: GroupListing(each.group_id, each.group_state or None, (each.group_type or "classic").lower())
            for each in response.groups
        }
        return {response.broker_id: groups}

    async def describe_groups(self, groups: Union[str, Iterable[str]]) -> Dict[str, Group]:
        """Return {name: :class:`Group`} for one consumer group or several."""
        return checked(await self._describe(texts("groups", groups)))

    async def _describe(self, names: List[str]) -> Dict[str, Any]:
        """Return {name: Group, or KielError}."""
        found = await self._ask_each(names, self._at_coordinators, lambda these: DescribeGroupsRequest(groups=these))
        others = [name for name, each in found.items() if getattr(each, "code", None) == NOT_FOUND]
        if others and self.cluster.spoken_by_all(ConsumerGroupDescribeRequest.key) is not None:
            reported = await self._ask_each(
                others, self._at_coordinators, lambda these: ConsumerGroupDescribeRequest(group_ids=these)
            )
            # Kafka 3.7 to 3.9 advertises the API even when it is disabled.
            found.update((name, each) for name, each in reported.items() if getattr(each, "code", None) != SWITCHED_OFF)
        if self._observer is not None:
            for name in names:
                members = await self._observer.members(name)
                if members:
                    known = [GroupMember(member, None, None, None, members[member]) for member in sorted(members)]
                    found[name] = Group(name, "Stable", ZOOKEEPER, CONSUMERS, "", None, known)
        return {name: found[name] for name in names}

    def handle_describe_groups_response(self, response: Any) -> Dict[str, Any]:
        """Return {name: Group or BrokerError}."""
        return {each.group_id: _classic(each, response.broker_id) for each in response.groups}

    def handle_consumer_group_describe_response(self, response: Any) -> Dict[str, Any]:
        """Return {name: Group or BrokerError}."""
        found: Dict[str, Any] = {}
        for each in response.groups:
            if each.error_code:
                found[each.group_id] = error_of(each, each.group_id)
                continue
            members = [
                GroupMember(
                    member.member_id,
                    member.client_id,
                    member.client_host,
                    member.instance_id,
                    {part.topic_name: sorted(part.partitions) for part in member.assignment.topic_partitions},
                )
                for member in each.members
            ]
            state, protocol = each.group_state, each.assignor_name
            found[each.group_id] = Group(
                each.group_id, state, "consumer", CONSUMERS, protocol, response.broker_id, members
            )
        return found

    async def delete_groups(self, groups: Union[str, Iterable[str]]) -> None:
        """Delete inactive consumer groups and their committed offsets. Requires Kafka 1.1.

        The znodes of a GroupedConsumer group are not deleted.
        """
        names = texts("groups", groups)
        for name in names:
            await self._check_unused(name)
        checked(
            await self._ask_each(
                names, self._at_coordinators, lambda these: DeleteGroupsRequest(groups_names=these), True
            )
        )

    def handle_delete_groups_response(self, response: Any) -> Dict[str, Any]:
        """Return {name: None or BrokerError}."""
        return {each.group_id: error_of(each, each.group_id) for each in response.results}

    async def remove_members(self, group: str, members: Union[str, Iterable[str], None] = None) -> None:
        """Remove members (all by default) from a consumer group, by member id or `group_instance_id`.

        The group rebalances without waiting for their sessions to expire. A member that is still running rejoins.
        Removing several members, or a static member, requires Kafka 2.4.
        """
        (described,) = checked(await self._describe([settings.text("group", group)])).values()
        known = {name: each for each in described.members for name in (each.id, each.instance_id) if name}
        named = [each.id for each in described.members] if members is None else texts("members", members)
        unknown = sorted(set(named).difference(known))
        if unknown:
            raise UsageError("group %s has no member %s" % (group, ", ".join(unknown)))
        # A static member is identified by its instance id.
        leaving = {known[name].instance_id or known[name].id: known[name] for name in named}

        def request(these: List[str]) -> LeaveGroupRequest:
            return LeaveGroupRequest(
                group_id=group,
                members=[
                    MemberIdentity(
                        member_id="" if leaving[each].instance_id else each,
                        group_instance_id=leaving[each].instance_id,
                        reason="removed by %s" % self.client_id,
                    )
                    for each in these
                ],
            )

        if leaving:
            checked(await self._ask_each(leaving, self._at_coordinator_of(group), request, True))

    def handle_leave_group_response(self, response: Any) -> Any:
        """Return {instance id or member id: None or BrokerError}, or a top-level BrokerError."""
        if response.error_code:
            return error_of(response, response.request.group_id)
        if response.decoded_version < _BY_INSTANCE:
            return dict.fromkeys([each.member_id for each in response.request.members])
        return {each.group_instance_id or each.member_id: error_of(each, each.member_id) for each in response.members}

    async def committed(
        self, group: str, topics: Union[str, Iterable[str], Mapping[str, Iterable[int]], None] = None
    ) -> Dict[str, Dict[int, int]]:
        """Return a consumer group's committed offsets as {topic: {partition: offset of the next record}}.

        `topics` is one name, several names or {topic: [partitions]}. The default is all topics.
        """
        tps = None if topics is None else await self._select_partitions(topics)
        return by_topic({tp: offset for tp, (offset, _) in (await self._committed(group, tps)).items()})

    async def _committed(self, group: str, tps: Optional[List[TP]] = None) -> Dict[TP, Tuple[int, str]]:
        """Return {(topic, partition): (offset, commit metadata)}."""
        asked = None
        if tps is not None:
            asked = [
                OffsetFetchRequestTopic(name=topic, partition_indexes=list(numbers))
                for topic, numbers in by_topic(dict.fromkeys(tps)).items()
            ]

        # Several groups in one request require Kafka 3.0.
        request = OffsetFetchRequest(
            groups=[OffsetFetchRequestGroup(group_id=settings.text("group", group), topics=asked)]
        )
        found: Dict[TP, Tuple[int, str]] = await self._ask(group, self._at_coordinators, request)
        return found

    def handle_offset_fetch_response(self, response: Any) -> Dict[str, Any]:
        """Return {group: {(topic, partition): (offset, metadata)} or BrokerError}."""
        (asked,) = response.request.groups
        group = response.group(asked.group_id)
        code = group.error_code or next(
            (each.error_code for topic in group.topics for each in topic.partitions if each.error_code), 0
        )
        if code:
            return {asked.group_id: errors.exception(code, about="group %s" % asked.group_id)}
        return {
            asked.group_id: {
                (topic.name, each.partition_index): (each.committed_offset, each.metadata or "")
                for topic in group.topics
                for each in topic.partitions
                if each.committed_offset >= 0
            }
        }

    async def _check_unused(self, group: str) -> None:
        """Raise UsageError if the group has members, or may have ZooKeeper members that this client cannot see."""
        found = (await self._describe([group]))[group]
        if isinstance(found, KielError):
            if getattr(found, "code", None) != NOT_FOUND:
                raise found
            return
        if found.members:
            hosts = sorted({each.host or each.id for each in found.members})
            text = "group %s has %d active member(s) on %s; stop them first"
            raise UsageError(text % (group, len(found.members), ", ".join(hosts[:MOST_NAMED])))
        if not found.protocol_type and self._observer is None:
            reported = (await self._committed(group)).values()
            if any(metadata.startswith(COMMIT_METADATA_PREFIX) for _, metadata in reported):
                text = (
                    "cannot check whether GroupedConsumer group %s is active, because its members register in "
                    "ZooKeeper; set zk_hosts (--zookeeper)"
                )
                raise UsageError(text % group)


def _classic(info: Any, broker_id: int) -> Any:
    """Return the Group or a BrokerError. Kafka reports an unknown group as Dead."""
    if info.error_code or info.group_state == DEAD:
        return errors.exception(info.error_code or NOT_FOUND, about=info.group_id, text=info.error_message)
    members = [
        GroupMember(
            member.member_id, member.client_id, member.client_host, member.group_instance_id, _assigned(info, member)
        )
        for member in info.members
    ]
    return Group(info.group_id, info.group_state, "classic", info.protocol_type, info.protocol_data, broker_id, members)


def _assigned(group: Any, member: Any) -> Dict[str, List[int]]:
    """Return a member's assignment as {topic: [partitions]}, or {} for other protocols, such as Kafka Connect."""
    if group.protocol_type != CONSUMERS or not member.member_assignment:
        return {}
    try:
        reported = ConsumerProtocolAssignment.from_bytes(member.member_assignment)
    except ProtocolError:
        # A custom assignor may use its own format.
        return {}
    return {part.topic: sorted(part.partitions) for part in reported.assigned_partitions}
