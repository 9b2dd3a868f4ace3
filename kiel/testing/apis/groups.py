"""Requests for groups of any protocol: ListGroups and DeleteGroups."""

from kiel.protocol import delete_groups, list_groups
from kiel.protocol.coordinator import GROUP
from kiel.testing.state.errors import codes
lazy from kiel.protocol.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
lazy from kiel.protocol.list_groups import ListGroupsRequest, ListGroupsResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode
lazy from kiel.testing.state.errors import InjectedError


def group_error(broker: BrokerNode, group_id: str, injected: int, member_id: str = "") -> int:
    """Return the injected error code, NOT_COORDINATOR or 0."""
    if injected == codes.UNKNOWN_MEMBER_ID:
        # The client abandons this id. The next rebalance would otherwise wait for its session to expire.
        broker.cluster.group(group_id, create=False).remove(member_id)
    return injected or broker.coordinator_error(GROUP, group_id)


def handle_list_groups(broker: BrokerNode, call: Call[ListGroupsRequest], error: InjectedError) -> ListGroupsResponse:
    groups = [
        list_groups.ListedGroup(
            group_id=name, protocol_type=group.protocol_type, group_state=group.state_name, group_type=group.group_type
        )
        for name, group in sorted(broker.cluster.groups.items())
        if not group_error(broker, name, error.code)
        and _matches(group.state_name, call.body.states_filter)
        and _matches(group.group_type, call.body.types_filter)
    ]
    return list_groups.ListGroupsResponse(error_code=error.code, groups=groups)


def _matches(value: str, accepted: list[str]) -> bool:
    return not accepted or value.lower() in [each.lower() for each in accepted]


def handle_delete_groups(
    broker: BrokerNode, call: Call[DeleteGroupsRequest], error: InjectedError
) -> DeleteGroupsResponse:
    groups = broker.cluster.groups
    results = []
    for name in call.body.groups_names:
        code = group_error(broker, name, error.code_for(name)) or (0 if name in groups else codes.GROUP_ID_NOT_FOUND)
        code = code or (codes.NON_EMPTY_GROUP if groups[name].members else 0)
        if not code:
            del groups[name]
        results.append(delete_groups.DeletableGroupResult(group_id=name, error_code=code))
    return delete_groups.DeleteGroupsResponse(results=results)


APIS = (
    (list_groups.ListGroupsRequest, 5, handle_list_groups),
    (delete_groups.DeleteGroupsRequest, 3, handle_delete_groups),
)
