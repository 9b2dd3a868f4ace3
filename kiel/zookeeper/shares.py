"""Sharing partitions out among the members of a group: a pure function that each member computes by itself."""
import collections
import itertools
import reprlib
from typing import TYPE_CHECKING

from kiel import settings
from kiel.exc import AllocationError, ConfigurationError
from kiel.runtime import awaitable_results, callback_errors

if TYPE_CHECKING:
    from typing import Dict, List, Sequence  # noqa: F401

# An error names no more partitions than this.
MOST_NAMED = 20


def naive_allocator(members, partitions):
    # type: (Sequence[str], Sequence[str]) -> Dict[str, Dict[str, List[int]]]
    """The default `allocator_fn`: assigns partitions round-robin.

    :param members: the names of the members, sorted
    :param partitions: "topic:number" of each partition, sorted
    :returns: {member: {topic: [partition numbers]}}
    """
    shares = {member: {} for member in members}
    for member, partition in zip(itertools.cycle(members), partitions):
        topic, number = split(partition)
        shares[member].setdefault(topic, []).append(number)
    return shares


def split(partition):
    """(topic, number) of "topic:number"; ValueError if it isn't that."""
    topic, _, number = partition.rpartition(":")
    return topic, int(number)


def join(partitions):
    """{"topic:number"} of {topic: numbers}."""
    try:
        named = [(settings.plain_string(topic), numbers) for topic, numbers in partitions.items()]
        return {"%s:%d" % (topic, number) for topic, numbers in named for number in numbers}
    except (AttributeError, TypeError):
        raise ConfigurationError("partitions must be {topic: [numbers]}, not %s" % reprlib.repr(partitions))


def share_out(allocator_fn, members, tps):
    """Steps to {member: [(topic, number)]}: what `allocator_fn` gives to each.

    `members` is {name: the frozenset of topics that it wants, None for all}, and `tps` {"topic:number": (topic,
    number)}. Members that want the same topics share these by one call of the function; a topic that nobody wants is
    left alone. AllocationError if the function fails, or if what it gives isn't whole and disjoint.
    """
    shares = {member: [] for member in members}
    for interested, wanted in sorted(_by_members(members, tps).items()):
        yield None
        wanted.sort()
        given = None
        for given in _call(allocator_fn, interested, wanted):
            yield None
        # The function may return equal topic names of another type, such as Enum members.
        wanted = {tps[partition]: tps[partition] for partition in wanted}
        yield None
        _check(allocator_fn, frozenset(interested), set(wanted), given)
        yield None
        for member, tp in given:
            shares[member].append(wanted[tp])
    yield shares


def _by_members(members, tps):
    """{the members that want it, sorted: [partitions]}"""
    names = collections.defaultdict(list)  # {what they want: those members}
    for member, topics in members.items():
        names[topics].append(member)
    found, met = collections.defaultdict(list), {}  # {what has the topic: [partitions]}, {topic: what has it}
    for partition, (topic, _) in tps.items():
        if topic not in met:
            met[topic] = tuple(topics for topics in names if topics is None or topic in topics)
        found[met[topic]].append(partition)
    found.pop((), None)
    return {tuple(sorted(name for topics in those for name in names[topics])): found[those] for those in found}


def _call(allocator_fn, members, partitions):
    """Steps to [(member, (topic, number))] as the function gives them."""
    try:
        # The function gets copies, which it may change or keep.
        result = awaitable_results.refuse_awaitable("allocator_fn", allocator_fn(list(members), list(partitions)))
    except callback_errors.ANY as error:
        text = "allocator %s failed: %r (members %r, partitions %s)"
        raise AllocationError(text % (_name(allocator_fn), error, list(members), ", ".join(partitions[:MOST_NAMED])))
    yield None
    try:
        given = [
            (member, (topic, int(number)))
            for member, topics in result.items()
            for topic, numbers in topics.items()
            for number in numbers
        ]
    except callback_errors.ANY as error:
        text = "allocator %s failed: it returned %s (%r); %s"
        shape = _expected_shape(members[0], split(partitions[0]))
        raise AllocationError(text % (_name(allocator_fn), reprlib.repr(result), error, shape))
    yield given


def _expected_shape(member, tp):
    example = '{"%s": {"%s": [%d]}}' % ((member,) + tp)
    return "it must return {member: {topic: [partition numbers]}} with each partition once, such as " + example


def _check(allocator_fn, members, wanted, given):
    # (Nearly always all is right, and this is done at each change, by every member.)
    if len(given) == len(wanted) and {tp for _, tp in given} == wanted and members.issuperset(dict(given)):
        return
    seen, faults = set(), []
    for member, tp in given:
        if member not in members:
            faults.append((tp, "assigned to unknown member %r" % (member,)))
        elif tp not in wanted:
            faults.append((tp, "unknown partition"))
        elif tp in seen:
            faults.append((tp, "assigned twice"))
        seen.add(tp)
    faults += [(tp, "unassigned") for tp in wanted - seen]
    named = ", ".join("%s[%d] (%s)" % (tp + (what,)) for tp, what in sorted(faults, key=repr)[:MOST_NAMED])
    shape = _expected_shape(min(members), min(wanted))
    if {topic for topic, _ in wanted} - {topic for topic, _ in seen}:
        shape += ". To allocate only some of the cluster's topics, pass topics=[...]"
    raise AllocationError("allocator %s returned an invalid assignment: %s; %s" % (_name(allocator_fn), named, shape))


def _name(function):
    return getattr(function, "__name__", None) or repr(function)
