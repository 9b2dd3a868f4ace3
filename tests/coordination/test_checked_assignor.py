"""ManagedConsumer with an assignment protocol of the application's own, which does everything wrong that it can."""
import re

import pytest
from tornado import gen

from kiel import RangeProtocol
from kiel.coordination.members.checked_assignor import CheckedAssignor
from kiel.exc import AllocationError, ProtocolError
from kiel.groups import Subscription
from kiel.protocol.chunked_decoder import finish
from kiel.protocol.join_group import JoinGroupResponse
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, append, scripted_group
from tests.support.loop import on_loop
from tests.support.waiting import until


class Faulty(RangeProtocol):
    """A RangeProtocol whose `method` does what `instead` does, until it is mended."""

    name = "faulty"

    def __init__(self, method, instead):
        self._method, self._instead = method, instead
        self.calls = []

    def mend(self):
        self._method = None

    def _do(self, method, *arguments):
        self.calls.append(method)
        if method == self._method:
            return self._instead()
        return getattr(super(Faulty, self), method)(*arguments)

    def join_metadata(self, topics, owned, generation, previous):
        return self._do("join_metadata", topics, owned, generation, previous)

    def read_metadata(self, data, group_instance_id=None):
        return self._do("read_metadata", data, group_instance_id)

    def assign(self, members, partitions):
        return self._do("assign", members, partitions)

    def write_assignment(self, assignment):
        return self._do("write_assignment", assignment)

    def read_assignment(self, data):
        return self._do("read_assignment", data)


def fail():
    raise ValueError("mine")


def refuse():
    raise ProtocolError("no such bytes")


def give(value):
    return lambda: value


FAULTS = [
    (method, instead, text)
    for method in ("join_metadata", "read_metadata", "assign", "write_assignment", "read_assignment")
    for instead, text in ((fail, "failed: .*mine"), (refuse, "failed: .*no such bytes"), (give(None), "returned None"))
] + [
    ("join_metadata", give(u"text"), "returned .*expected bytes"),
    ("write_assignment", give({}), "returned {}: expected bytes"),
    ("read_metadata", give({"topics": ["t"]}), "expected a Subscription"),
    ("read_metadata", give(Subscription(None)), "returned Subscription"),
    ("read_metadata", give(Subscription("t")), "topics must be a list"),
    ("read_metadata", give(Subscription([1])), "1 is not a topic"),
    ("read_metadata", give(Subscription(["t"], owned=[("t", "0")])), "'0' is not a partition"),
    ("read_metadata", give(Subscription(["t"], owned=[5])), "returned Subscription"),
    ("assign", give({u"member-1": [("t", 0)]}), "returned {"),
    ("assign", give({u"member-1": {"t": 2}}), "returned {"),
    ("assign", give({u"member-1": {"t": [[0]]}}), "is not a partition"),
    ("assign", give({u"member-1": {None: [0]}}), "None is not a topic"),
    ("read_assignment", give([("t", 0)]), "returned "),
    ("read_assignment", give({"t": ["0"]}), "'0' is not a partition"),
    ("read_assignment", give({"t": None}), "returned "),
]


ARGUMENTS = {
    "join_metadata": (["t"], [], -1, None),
    "read_metadata": (RangeProtocol().metadata(["t"]), None),
    "assign": ({u"member-1": Subscription(["t"])}, {"t": [0, 1]}),
    "write_assignment": ({"t": [0]},),
    "read_assignment": (RangeProtocol().write_assignment({"t": [0]}),),
}


def call(protocol, method):
    given = getattr(CheckedAssignor(protocol), method)(*ARGUMENTS[method])
    return finish(given) if method == "assign" else given


@pytest.mark.parametrize("method, instead, text", FAULTS)
def test_what_went_wrong_is_said(method, instead, text):
    with pytest.raises(AllocationError) as caught:
        call(Faulty(method, instead), method)
    assert str(caught.value).startswith("assignor faulty: %s " % method)
    assert re.search(text, str(caught.value), re.S)


@pytest.mark.parametrize("method", sorted(ARGUMENTS))
def test_what_is_right_is_handed_on(method):
    protocol = RangeProtocol()
    assert call(protocol, method) == getattr(protocol, method)(*ARGUMENTS[method])


def test_only_what_kiel_shares_out_itself_goes_in_steps():
    class Named(RangeProtocol):
        name = "named"

    class Reversed(RangeProtocol):
        def assign(self, members, partitions):
            given = super(Reversed, self).assign(members, partitions)
            return dict((member, {u"t": given[member][u"t"][::-1]}) for member in given)

    members, partitions = {u"a": Subscription([u"t"])}, {u"t": [0, 1]}
    assert len(list(CheckedAssignor(Named()).assign(members, partitions))) > 2
    steps = list(CheckedAssignor(Reversed()).assign(members, partitions))
    assert steps == [None, {u"a": {u"t": [1, 0]}}]  # the step is the check of what "a" gets


def test_a_fault_in_a_step_is_told_as_any_other():
    class Failing(RangeProtocol):
        def assign_in_steps(self, members, partitions):
            yield None
            fail()

    with pytest.raises(AllocationError, match="assignor range: assign failed: ValueError"):
        finish(CheckedAssignor(Failing()).assign({}, {}))


@pytest.mark.parametrize("method", sorted(ARGUMENTS))
@on_loop()
def test_what_a_protocol_does_wrong_is_told_and_tried_again(method):
    protocol = Faulty(method, fail)
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, membership_protocol=protocol)))
        yield until(lambda: app.told, 1)
        assert isinstance(app.told[0], AllocationError)
        assert "assignor faulty: %s failed: ValueError" % method in str(app.told[0])
        # As long as it does, it isn't asked all the time; afterwards all is well.
        yield gen.sleep(0.3)
        assert protocol.calls.count(method) == 1 and len(app.told) == 1
        protocol.mend()
        yield until(lambda: len(app.values) == 5, 3)
        yield app.stop()
        assert sorted(app.values) == [1, 2, 3, 4, 5]


@on_loop()
def test_a_member_who_keeps_its_share_reads_what_the_others_want():
    protocol = Faulty("read_metadata", fail)

    def skip(call):
        joined = cluster.brokers[0].usual(call)
        return joined if not call.body.member_id else _skipping(joined)

    @gen.coroutine
    def _skipping(joined):
        answer = yield joined
        raise gen.Return(JoinGroupResponse(**dict(vars(answer), skip_assignment=True)))

    with scripted_group(brokers=1) as cluster:
        cluster.brokers[0].on("join_group", skip)
        app = Bearing((yield member_of(cluster, membership_protocol=protocol)))
        yield until(lambda: app.told, 1)
        assert "assignor faulty: read_metadata failed" in str(app.told[0])
        protocol.mend()
        cluster.brokers[0].on("join_group", None)
        append(cluster, 0, 6)
        yield until(lambda: len(app.values) == 6, 3)
        yield app.stop()
