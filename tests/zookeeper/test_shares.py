"""Who gets which partition: computed by each member by itself, so that nothing but members and partitions may count."""
import random
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kiel import naive_allocator, steady_allocator
from kiel.exc import AllocationError
from kiel.zookeeper import shares
from kiel.zookeeper.shares import MOST_NAMED, join, split

ALL = None


def share_out(allocator_fn, members, partitions):
    """{member: {(topic, number)}}; what a member wants may be any list."""
    wishes = {name: topics if topics is ALL else frozenset(topics) for name, topics in members.items()}
    tps = {partition: split(partition) for partition in partitions}
    return {name: set(given) for name, given in list(shares.share_out(allocator_fn, wishes, tps))[-1].items()}


def these(topic, *numbers):
    return {(topic, number) for number in numbers}


# The default allocator


def test_partitions_are_dealt_out_in_turn():
    assert naive_allocator(["a", "b"], ["t:0", "t:1", "t:2", "u:0"]) == {
        "a": {"t": [0, 2]},
        "b": {"t": [1], "u": [0]},
    }


def test_who_comes_too_late_gets_nothing():
    assert naive_allocator(["a", "b", "c"], ["t:0"]) == {"a": {"t": [0]}, "b": {}, "c": {}}
    assert naive_allocator(["a"], []) == {"a": {}}


def test_the_order_in_which_zookeeper_names_them_does_not_matter():
    partitions = ["t:%d" % number for number in range(12)]
    one = share_out(naive_allocator, {"a": ALL, "b": ALL, "c": ALL}, partitions)
    assert one == share_out(naive_allocator, {"c": ALL, "b": ALL, "a": ALL}, frozenset(reversed(partitions)))
    assert sorted(len(tps) for tps in one.values()) == [4, 4, 4]


def test_a_topic_may_have_a_colon():
    assert split("a:b:3") == ("a:b", 3)
    assert join({"t": [0, 10], "a:b": [3], "none": []}) == {"t:0", "t:10", "a:b:3"}


# Who wants what


def test_the_function_is_asked_once_for_all_who_want_the_same():
    asked = []

    def first_takes_all(members, partitions):
        asked.append((members, partitions))
        return {members[0]: {"t": [0, 1], "u": [0]} if len(partitions) == 3 else {"v": [0]}}

    members = {"b": ALL, "a": ["t", "u"], "c": ["u", "t"]}
    assert share_out(first_takes_all, members, {"t:1", "u:0", "t:0", "v:0"}) == {
        "a": these("t", 0, 1) | these("u", 0),
        "b": these("v", 0),
        "c": set(),
    }
    assert sorted(asked) == [(["a", "b", "c"], ["t:0", "t:1", "u:0"]), (["b"], ["v:0"])]


def test_each_gets_only_of_what_it_wants():
    shared = share_out(naive_allocator, {"a": ["t"], "b": ["u"], "c": ["t", "u"]}, {"t:0", "t:1", "u:0", "u:1"})
    assert shared == {"a": these("t", 0), "b": these("u", 0), "c": these("t", 1) | these("u", 1)}


def test_what_nobody_wants_is_left_alone():
    assert share_out(naive_allocator, {"a": ["t"], "b": []}, {"t:0", "u:0"}) == {"a": these("t", 0), "b": set()}
    assert share_out(naive_allocator, {}, {"t:0"}) == {}


NAMES = st.sampled_from(["a", "b", "c", "d", "e", u"\xe9"])
TOPICS = st.sampled_from(["t", "u", "v", "w:1"])
PARTITIONS = st.sets(st.builds("{}:{}".format, TOPICS, st.integers(0, 20)))


def last_takes_all(members, partitions):
    taken = {}
    for topic, number in map(split, partitions):
        taken.setdefault(topic, []).append(number)
    return {members[-1]: taken}


@pytest.mark.parametrize("allocator_fn", [naive_allocator, steady_allocator, last_takes_all])
@given(members=st.dictionaries(NAMES, st.none() | st.lists(TOPICS)), partitions=PARTITIONS)
def test_each_partition_that_is_wanted_has_exactly_one_owner_who_wants_it(allocator_fn, members, partitions):
    shared = share_out(allocator_fn, members, partitions)
    assert set(shared) == set(members)
    for tp in map(split, partitions):
        wanting = {name for name, topics in members.items() if topics is ALL or tp[0] in topics}
        owners = [name for name, tps in shared.items() if tp in tps]
        assert len(owners) == (1 if wanting else 0) and wanting.issuperset(owners)
    assert set().union(*shared.values()) <= set(map(split, partitions))


def shared_by_earlier_members(members, partitions):
    """What a member of commit 1191baa computes: for each partition those who want it, and so on for each of these."""
    found = {member: set() for member in members}
    groups = {}
    for partition in partitions:
        topic = split(partition)[0]
        wanting = tuple(sorted(name for name, topics in members.items() if topics is ALL or topic in topics))
        groups.setdefault(wanting, []).append(partition)
    for wanting, wanted in groups.items():
        for at, partition in enumerate(sorted(wanted) if wanting else ()):
            found[wanting[at % len(wanting)]].add(split(partition))
    return found


@given(members=st.dictionaries(NAMES, st.none() | st.lists(TOPICS)), partitions=PARTITIONS)
def test_earlier_members_come_to_the_same_shares(members, partitions):
    assert share_out(naive_allocator, members, partitions) == shared_by_earlier_members(members, partitions)


# The allocator that moves little


def names(count, chance):
    return [u"kiel@web%d:%d-%08x" % (at % 7, chance.randrange(1, 40000), chance.getrandbits(32)) for at in range(count)]


def owners(members, partitions):
    """{partition: member}"""
    shared = steady_allocator(sorted(members), sorted(partitions))
    return {tp: member for member, topics in shared.items() for tp in join(topics)}


def moved(before, after):
    return sum(1 for partition in before if before[partition] != after[partition])


@pytest.mark.parametrize("count, topics, numbers", [(2, 1, 4), (3, 4, 6), (10, 5, 20), (50, 50, 20)])
def test_few_partitions_move_when_a_member_comes_or_a_topic(count, topics, numbers):
    chance = random.Random(count)
    partitions = ["topic-%d:%d" % (topic, number) for topic in range(topics) for number in range(numbers)]
    least = for_members = for_topic = 0
    for _ in range(10):
        members = names(count + 1, chance)
        all_there = owners(members, partitions)
        for_members += moved(owners(members[1:], partitions), all_there)
        for_topic += moved(all_there, owners(members, partitions + ["new:%d" % number for number in range(numbers)]))
        least += sum(1 for member in all_there.values() if member == members[0])
        held = [sum(1 for member in all_there.values() if member == each) for each in members]
        assert max(held) - min(held) <= 1
    assert least <= for_members <= 4 * least
    assert for_topic <= 10 * 2 * numbers


def test_the_shares_of_the_allocator_that_moves_little_stay_the_same_in_every_version():
    """Or members of two versions would never agree."""
    partitions = [u"t:%d" % number for number in range(8)] + [u"\xfc:0"]
    assert steady_allocator([u"a", u"b", u"c\xe9"], partitions) == {
        u"a": {u"\xfc": [0], u"t": [0, 3]}, u"b": {u"t": [5, 4, 1]}, u"c\xe9": {u"t": [2, 7, 6]},
    }


def test_a_hundred_members_that_name_a_thousand_topics_hold_the_loop_for_no_more_than_one():
    """Whoever looks for each topic at each member takes seconds."""
    topics = ["topic-%03d" % number for number in range(1000)]
    tps = {"%s:%d" % (topic, number): (topic, number) for topic in topics for number in range(3)}

    def longest_step(members):
        """The most function calls in one step."""
        calls = [0]

        def count(*_):
            calls[-1] += 1

        sys.setprofile(count)
        try:
            for _ in shares.share_out(naive_allocator, members, tps):
                calls.append(0)
        finally:
            sys.setprofile(None)
        return max(calls)

    alone = longest_step({"a": frozenset(topics)})
    assert longest_step({"m%d" % number: frozenset(topics) for number in range(100)}) < 10 * alone


# Functions that get it wrong


def refused(given, partitions=("t:0", "t:1")):
    """What the error says when a function gives that (or raises it) for the members a and b."""

    def by_weight(members, wanted):
        if isinstance(given, Exception):
            raise given
        return given

    with pytest.raises(AllocationError) as caught:
        share_out(by_weight, {"a": ALL, "b": ALL}, partitions)
    message = str(caught.value)
    assert "by_weight" in message
    return message


@pytest.mark.parametrize(
    "given, fault",
    [
        ({"a": {"t": [0]}}, "t[1] (unassigned)"),
        ({"a": {"t": [0, 1]}, "b": {"t": [1]}}, "t[1] (assigned twice)"),
        ({"a": {"t": [0, 1, 1]}}, "t[1] (assigned twice)"),
        ({"a": {"t": [0]}, "z": {"t": [1]}}, "t[1] (assigned to unknown member 'z')"),
        ({"a": {"t": [0, 1, 2]}}, "t[2] (unknown partition)"),
        ({"a": {"t": [0, 1], "u": [0]}}, "u[0] (unknown partition)"),
    ],
)
def test_what_is_not_whole_and_disjoint_is_refused_with_the_partition(given, fault):
    message = refused(given)
    assert fault in message and "t[0]" not in message


@pytest.mark.parametrize(
    "given",
    [
        None,
        [],
        "a",
        {"a": None},
        {"a": ["t"]},
        {"a": {"t": None}},
        {"a": {"t": 0}},
        {"a": {"t": ["first"]}},
        {"a": {"t": [None]}},
        {"a": {"t": [float("inf")]}},
    ],
    ids=repr,
)
def test_something_absurd_is_the_functions_fault(given):
    assert "by_weight failed: " in refused(given)


def test_a_function_that_raises_is_named_with_what_it_says_and_the_partitions():
    message = refused(ValueError("no weight"))
    assert "no weight" in message
    assert "t:0" in message or "t[0]" in message


@pytest.mark.parametrize("given", [{}, {None: {"t": [0, 1]}}, {"a": {None: [0]}}, {"a": {("t", 0): [0, 1]}}], ids=repr)
def test_names_that_are_no_text_are_refused_like_any_stranger(given):
    assert "t[0]" in refused(given)


def test_an_error_names_only_so_many_partitions():
    message = refused({}, ["t:%d" % number for number in range(1000)])
    assert message.count("unassigned") == MOST_NAMED
