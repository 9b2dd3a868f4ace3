"""An assignment protocol as a member uses it: whoever wrote it, what it does wrong is an AllocationError."""
import numbers

from kiel.exc import AllocationError
from kiel.groups import Subscription
from kiel.groups.protocol import JavaProtocol
from kiel.runtime import awaitable_results, callback_errors


class CheckedAssignor(object):
    """The methods of a GroupMembershipProtocol, with what they give checked.

    The AllocationError says which protocol and method it was, and what went wrong.
    """

    METHODS = ("join_metadata", "read_metadata", "assign", "write_assignment", "read_assignment")

    def __init__(self, protocol):
        self.name, self.is_cooperative = protocol.name, protocol.is_cooperative
        self._protocol = protocol

    def join_metadata(self, topics, owned, generation, previous):
        return self._call("join_metadata", _bytes, topics, owned, generation, previous)

    def read_metadata(self, data, group_instance_id):
        return self._call("read_metadata", _subscription, data, group_instance_id)

    def assign(self, members, partitions):
        """A generator: None after each step, and the shares last. Only kiel's own protocols work in steps."""
        try:
            if _assigns_in_steps(self._protocol):
                for given in self._protocol.assign_in_steps(members, partitions):
                    yield None
            else:
                given = awaitable_results.refuse_awaitable("assign()", self._protocol.assign(members, partitions))
        except AllocationError:
            raise
        except callback_errors.ANY as error:
            raise self._failed("assign", error)
        shares = {}
        try:
            for member, share in given.items():
                shares[member] = _share(share)
                yield None
        except Exception as error:
            raise self._wrong("assign", given, error)
        yield shares

    def write_assignment(self, share):
        return self._call("write_assignment", _bytes, share)

    def read_assignment(self, data):
        return self._call("read_assignment", _share, data)

    def _call(self, method, checked, *arguments):
        try:
            given = awaitable_results.refuse_awaitable(method + "()", getattr(self._protocol, method)(*arguments))
        except callback_errors.ANY as error:
            raise self._failed(method, error)
        try:
            return checked(given)
        except Exception as error:
            raise self._wrong(method, given, error)

    def _failed(self, method, error):
        return AllocationError("assignor %s: %s failed: %r" % (self.name, method, error))

    def _wrong(self, method, given, error):
        return AllocationError("assignor %s: %s returned %.200r: %s" % (self.name, method, given, error))


def _assigns_in_steps(protocol):
    """Whether what assign does is kiel's own, and not that of a class that was derived from one of kiel's."""
    assign = getattr(protocol.assign, "__func__", None)
    return isinstance(protocol, JavaProtocol) and assign is JavaProtocol.assign


def _bytes(given):
    if not isinstance(given, bytes):
        raise TypeError("expected bytes")
    return given


def _subscription(given):
    if not isinstance(given, Subscription):
        raise TypeError("expected a Subscription")
    if isinstance(given.topics, str):
        raise TypeError("Subscription.topics must be a list")
    topics = [_topic(topic) for topic in given.topics]
    return given._replace(topics=topics, owned=[(_topic(topic), _number(each)) for topic, each in given.owned])


def _share(given):
    return dict(
        (_topic(topic), [_number(each) for each in partitions]) for topic, partitions in given.items()
    )


def _topic(given):
    if not isinstance(given, str):
        raise TypeError("%r is not a topic name" % (given,))
    return given


def _number(given):
    if type(given) is not int and not isinstance(given, numbers.Integral):  # which takes ten times as long
        raise TypeError("%r is not a partition number" % (given,))
    return given
