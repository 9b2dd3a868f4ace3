"""What the leader makes of a protocol's shares: the bytes of each member's, or an error that names what is wrong."""
import pytest

from kiel.coordination.members import group_leader
from kiel.coordination.members.checked_assignor import CheckedAssignor
from kiel.exc import AllocationError
from kiel.groups import RangeProtocol, StickyProtocol
from kiel.groups.protocol import GroupMembershipProtocol, Subscription
from kiel.protocol.chunked_decoder import finish
from kiel.protocol.consumer_protocol import ConsumerProtocolAssignment
from kiel.protocol.join_group import JoinGroupResponseMember

MEMBERS = {"a": Subscription(["t", "u"]), "b": Subscription(["t"])}
PARTITIONS = {"t": [0, 1, 2], "u": [0]}
WHOLE = {"a": {"t": [0], "u": [0]}, "b": {"t": [1, 2]}}


class Given(GroupMembershipProtocol):
    """Gives what it was made with; ``asked`` is what it was called with."""

    name = "given"

    def __init__(self, given, is_cooperative=False):
        self.given, self.is_cooperative, self.asked = given, is_cooperative, None

    def assign(self, members, partitions):
        self.asked = members, partitions
        return self.given


def share(protocol, members, partitions):
    return finish(group_leader.share(CheckedAssignor(protocol), members, partitions))


def read(shares):
    protocol = Given(None)
    return {member: protocol.read_assignment(data) for member, data in shares.items()}


def test_the_topics_are_those_of_any_member():
    assert group_leader.topics_of({"a": Subscription(["z", "t"]), "b": Subscription(["t", "b"])}) == ["b", "t", "z"]
    assert group_leader.topics_of({}) == []


def test_each_member_gets_the_bytes_of_its_share():
    assert read(share(Given(WHOLE), MEMBERS, PARTITIONS)) == WHOLE


def test_empty_assignment_names_a_topic_for_pykafka():
    shares = share(Given({"b": {"t": [0]}}), MEMBERS, {"t": [0]})
    (listed,) = ConsumerProtocolAssignment.from_bytes(shares["a"]).assigned_partitions
    assert (listed.topic, listed.partitions) == ("t", [])


def test_a_member_that_was_given_nothing_gets_an_empty_share():
    shares = share(Given({"b": {"t": [0, 1, 2]}}), MEMBERS, {"t": [0, 1, 2]})
    assert read(shares) == {"a": {}, "b": {"t": [0, 1, 2]}}


def test_a_topic_that_does_not_exist_breaks_none_of_the_others():
    protocol = Given(WHOLE)
    members = dict(MEMBERS, a=Subscription(["t", "u", "missing"]))
    shares = share(protocol, members, dict(PARTITIONS, missing=[]))
    assert read(shares) == WHOLE
    assert protocol.asked == (members, PARTITIONS)


@pytest.mark.parametrize(
    "given, fault",
    [
        ({"a": {"t": [0], "u": [0]}, "b": {"t": [1]}}, "t[2] (unassigned)"),
        ({"a": {"t": [0, 1], "u": [0]}, "b": {"t": [1, 2]}}, "t[1] (assigned twice)"),
        ({"a": {"t": [0, 0], "u": [0]}, "b": {"t": [1, 2]}}, "t[0] (assigned twice)"),
        ({"a": {"t": [0]}, "b": {"t": [1, 2], "u": [0]}}, "u[0] (nonexistent"),
        ({"a": WHOLE["a"], "c": WHOLE["b"]}, "t[1] (nonexistent, or assigned to an unsubscribed member), t[2]"),
        ({"a": WHOLE["a"], "b": {"t": [1, 2, 3]}}, "t[3] (nonexistent"),
        ({"a": dict(WHOLE["a"], v=[0]), "b": WHOLE["b"]}, "v[0] (nonexistent"),
    ],
)
def test_shares_that_are_not_whole_and_disjoint(given, fault):
    with pytest.raises(AllocationError) as caught:
        share(Given(given), MEMBERS, PARTITIONS)
    assert "given returned an invalid assignment: %s" % fault in str(caught.value)


def test_an_error_names_some_of_the_faults_in_order():
    members = {"a": Subscription(["t"])}
    with pytest.raises(AllocationError) as caught:
        share(Given({"a": {"t": []}}), members, {"t": range(100)})
    named = ", ".join("t[%d] (unassigned)" % number for number in range(group_leader.MOST_NAMED))
    assert str(caught.value).endswith(": " + named)


def test_a_cooperative_protocol_leaves_out_what_moves_and_nothing_else():
    members = {"a": Subscription(["t", "u"], owned=[("t", 2)]), "b": Subscription(["t"])}
    moving = {"a": {"t": [0], "u": [0]}, "b": {"t": [1]}}
    assert read(share(Given(moving, is_cooperative=True), members, PARTITIONS)) == moving
    with pytest.raises(AllocationError, match=r"assignment: t\[2\] \(unassigned\)$"):
        share(Given(moving), members, PARTITIONS)
    with pytest.raises(AllocationError, match=r"assignment: t\[1\] \(unassigned\)$"):
        share(Given({"a": WHOLE["a"]}, is_cooperative=True), members, PARTITIONS)


def test_members_are_read_in_their_order():
    protocol = RangeProtocol()
    told = [(u"b", [u"t", u"u"]), (u"a", [u"t", u"u"]), (u"c", [u"v"])]
    answered = [JoinGroupResponseMember(member_id=name, metadata=protocol.metadata(topics)) for name, topics in told]
    read = finish(group_leader.read_members(protocol, answered))
    assert [(name, each.topics) for name, each in read.items()] == told


@pytest.mark.parametrize("partitions", [{u"t": 5000}, dict((u"t%d" % number, 1) for number in range(5000))])
def test_many_partitions_are_shared_out_in_many_steps(partitions):
    partitions = dict((topic, list(range(count))) for topic, count in partitions.items())
    members = dict((u"m%d" % number, Subscription(sorted(partitions))) for number in range(10))
    steps = list(group_leader.share(CheckedAssignor(StickyProtocol()), members, partitions))
    assert len(steps) > 50 and steps[:-1] == [None] * (len(steps) - 1)
    shares = read(steps[-1])
    assert sorted(sum(len(ids) for ids in share.values()) for share in shares.values()) == [500] * 10
