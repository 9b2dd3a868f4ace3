"""The proofs find what they are for, in logs that are written here by hand."""
import pytest

from tests.support import group_log


def event(time, member, kind, **details):
    return dict(details, time=time, member=member, kind=kind)


def take(time, member, *partitions):
    return event(time, member, "take", partitions=list(partitions))


def release(time, member, *partitions):
    return event(time, member, "release", partitions=list(partitions))


def handled(time, member, *ranges):
    return event(time, member, "handled", ranges=[list(each) for each in ranges])


def killed(time, member, **committed):
    return event(time, member, "killed", committed={int(name[1:]): offset for name, offset in committed.items()})


# a has both partitions, gives one to b in order, and is killed; b goes on where the group has committed.
PEACE = [
    take(0, "a", 0, 1),
    handled(1, "a", (0, 0, 9), (1, 0, 4)),
    release(2, "a", 0, 1),
    take(3, "a", 0),
    take(3, "b", 1),
    handled(3.9, "a", (0, 10, 19)),
    handled(4, "b", (1, 5, 9)),
    killed(4, "a", p0=17, p1=10),
    release(9, "b", 1),
    take(10, "b", 0, 1),
    handled(11, "b", (0, 17, 24), (1, 10, 12)),
    event(12, "b", "closed"),
]
APPENDED = {(0, offset): 0.5 for offset in range(25)}
APPENDED.update({(1, offset): 0.75 for offset in range(5)})
APPENDED.update({(1, offset): 3.5 for offset in range(5, 10)})
APPENDED.update({(1, offset): 10.5 for offset in range(10, 13)})


def without(events, unwanted):
    assert unwanted in events
    return [each for each in events if each != unwanted]


def test_a_log_of_peace_has_no_faults():
    assert group_log.intrusions(PEACE) == []
    assert group_log.double_owners(PEACE) == []
    assert group_log.trespasses(PEACE) == []
    assert group_log.losses(PEACE, APPENDED) == []
    assert group_log.undue_repeats(PEACE) == []


def test_who_has_what_when():
    ends = [(each.member, each.began, each.ended, each.end) for each in group_log.tenures(PEACE)[0]]
    assert ends == [("a", 0, 2, "release"), ("a", 3, 4, "killed"), ("b", 10, 12, "closed")]
    lost = [take(0, "a", 0, 1), event(5, "a", "lost", partitions=[0])]
    assert [(each.ended, each.end) for each in group_log.tenures(lost)[0]] == [(5, "lost")]
    assert [(each.ended, each.end) for each in group_log.tenures(lost)[1]] == [(group_log.FOREVER, None)]


def test_what_is_handed_to_a_member_after_another_has_taken_the_partition():
    late = handled(3.5, "a", (1, 5, 6), (0, 10, 11))
    (fault,) = group_log.intrusions(PEACE + [late])
    assert fault == (group_log.Handling(3.5, "a", 1, 5, 6), "b", 3)


def test_a_partition_that_is_taken_before_it_is_given_up():
    assert len(group_log.double_owners(without(PEACE, release(9, "b", 1)) + [take(8.9, "c", 1)])) == 2
    (fault,) = group_log.double_owners(PEACE + [take(11.5, "c", 1)])
    assert "[1] was b's from 10.000 to 12.000, and c took it at 11.500" in fault
    # the same member: it has begun twice
    assert len(group_log.double_owners([take(0, "a", 0), take(1, "a", 0)])) == 1
    # a long tenure is looked at beyond the next one
    assert len(group_log.double_owners([take(0, "a", 0), take(1, "b", 0), release(2, "b", 0), take(3, "c", 0)])) == 2


def test_records_handled_by_one_who_does_not_have_them():
    (fault,) = group_log.trespasses(PEACE + [handled(2.5, "a", (0, 20, 21))])
    assert "a handled [0] 20 to 21 at 2.500" in fault
    assert len(group_log.trespasses(PEACE + [handled(3.5, "b", (0, 20, 21))])) == 1
    assert len(group_log.trespasses(PEACE + [handled(3.5, "b", (7, 0, 0))])) == 1
    # what was lost in the middle of a batch
    lost = [take(0, "a", 0), event(5, "a", "lost", partitions=[0]), handled(5.2, "a", (0, 0, 9))]
    assert len(group_log.trespasses(lost)) == len(group_log.trespasses(lost, 0.1)) == 1
    assert group_log.trespasses(lost, 0.3) == []
    assert len(group_log.trespasses([take(0, "a", 0), release(5, "a", 0)] + lost[2:], 0.3)) == 1


@pytest.mark.parametrize("batch, missing", [
    (handled(3.9, "a", (0, 10, 19)), "[0]: 7 of 25 records were not handled: [10, 11, 12, 13, 14]..."),
    (handled(4, "b", (1, 5, 9)), "[1]: 5 of 13 records were not handled: [5, 6, 7, 8, 9]..."),
])
def test_records_that_nobody_handled(batch, missing):
    assert group_log.losses(without(PEACE, batch), APPENDED) == [missing]
    assert "%d of " % group_log.lost(without(PEACE, batch), APPENDED) in missing


def test_a_record_that_comes_after_a_later_one():
    assert group_log.disorders(PEACE) == []
    (fault,) = group_log.disorders([handled(1, "a", (0, 0, 3)), handled(2, "b", (0, 8, 9)), handled(3, "a", (0, 2, 7))])
    assert fault == "[0] 4 was handled by a at 3.000, after 9"


def test_turns():
    events = PEACE + [handled(10.9, "c", (1, 9, 9)), handled(11.1, "c", (1, 10, 10)), handled(11.2, "c", (1, 11, 11))]
    members = {partition: [turn[0].member for turn in found] for partition, found in group_log.turns(events).items()}
    assert members == {0: ["a", "b"], 1: ["a", "b", "c", "b", "c"]}
    assert [each.first for each in group_log.turns(events)[1][-1]] == [10, 11]


def test_an_appended_record_at_the_end_that_nobody_handled():
    more = dict(APPENDED)
    more[1, 13] = 11
    assert group_log.losses(PEACE, more) == ["[1]: 1 of 14 records were not handled: [13]..."]


def test_repeats_are_told_by_the_kill():
    by_kill = group_log.repeats_by_kill(PEACE)
    assert [(each.partition, each.offset) for each in by_kill["a"]] == [(0, 17), (0, 18), (0, 19)]
    assert round(group_log.age(PEACE, by_kill["a"][0]), 3) == 0.1
    assert group_log.told(by_kill["a"], since=3) == ["[0] 17 to 19, handled by a at 0.900 and by b at 8.000"]
    none = [take(0, "a", 0), handled(1, "a", (0, 0, 3)), killed(2, "a", p0=4)]
    assert group_log.repeats_by_kill(none) == {"a": []}


def test_a_record_handled_twice_although_nobody_died():
    again = PEACE + [handled(11.5, "b", (1, 12, 12))]
    (fault,) = group_log.undue_repeats(again)
    assert "[1] 12 was handled by b at 11.000 and by b at 11.500: nobody was killed" in fault
    # Before the kill it isn't its fault.
    (fault,) = group_log.undue_repeats(PEACE + [handled(3.95, "a", (0, 19, 19))])
    assert "nobody was killed" in fault


def test_a_record_handled_again_that_was_committed():
    committed = without(PEACE, killed(4, "a", p0=17, p1=10)) + [killed(4, "a", p0=19, p1=10)]
    faults = group_log.undue_repeats(committed)
    assert [fault[-16:] for fault in faults] == ["19 was committed"] * 2
    nothing = without(PEACE, killed(4, "a", p0=17, p1=10)) + [killed(4, "a", p0=None, p1=10)]
    assert group_log.undue_repeats(nothing) == []


def test_only_repeats_below_the_committed_offset_are_faults():
    events = [handled(1, "a", (0, 0, 9)), handled(2, "b", (0, 5, 12))]
    assert group_log.committed_repeats(events, {0: 5}) == []
    (fault,) = group_log.committed_repeats(events, {0: 7})
    assert fault.startswith("[0] 5 to 6")


def test_a_record_handled_again_after_its_partition_was_given_up_in_order():
    events = [
        take(0, "a", 0), handled(3.9, "a", (0, 0, 3)), release(3.95, "a", 0), killed(4, "a", p0=2),
        take(5, "b", 0), handled(6, "b", (0, 2, 3)),
    ]
    faults = group_log.undue_repeats(events)
    assert len(faults) == 2 and "it had given the partition up" in faults[0]
    # and what was handled before that, though it took the partition again and died with it
    events[3:3] = [take(3.97, "a", 0)]
    assert len(group_log.undue_repeats(events)) == 2


def test_a_member_that_is_thrown_out():
    assert group_log.expulsions(PEACE) == []
    assert group_log.expulsions(PEACE + [event(11.5, "b", "lost", partitions=[1])]) == ["b lost [1] at 11.500"]


def test_standstills_last_from_one_batch_to_the_next():
    found = group_log.standstills(PEACE, APPENDED, 0.25)
    assert {(each.partition, each.offset): (each.began, each.ended) for each in found} == {
        (0, 0): (0.25, 1),
        # what was there long before counts from what was handled last, as does what comes again
        (0, 10): (1, 3.9),
        (0, 17): (3.9, 11),
        # nothing was added until 3.5, and until 10.5
        (1, 0): (0.5, 1),
        (1, 5): (3.25, 4),
        (1, 10): (10.25, 11),
    }


def test_the_longest_time_without_a_new_record():
    assert group_log.longest_pause({(0, 0): 1, (0, 1): 4, (0, 2): 4.5, (1, 0): 2, (1, 1): 4}) == 3


def test_what_held_up_the_producer_too_is_no_standstill():
    appended = {(0, 0): 1, (0, 1): 2, (0, 2): 6, (1, 0): 2, (1, 1): 3}
    found = [group_log.Standstill(1, began, ended, 0) for began, ended in ((0, 2), (1, 5), (3.5, 5), (4, 8))]
    shorter = group_log.without_stalls(found, appended, step=1)
    assert [group_log.seconds(each) for each in shorter] == [2, 2, 0, 2]


def test_a_partition_that_is_given_up_for_nothing():
    assert group_log.needless_moves(PEACE) == [
        "a gave [0] up at 2.000, and had it again at 3.000",
        "b gave [1] up at 9.000, and had it again at 10.000",
    ]
    assert group_log.needless_moves([take(0, "a", 0), release(1, "a", 0), take(2, "b", 0)]) == []


def test_lines_of_a_log_and_a_line_that_is_not_whole():
    events, rest = group_log.parse(b'{"kind": "take"}\n{"kind": "closed"}\n{"kind"')
    assert [each["kind"] for each in events] == ["take", "closed"] and rest == b'{"kind"'


def test_how_long_records_waited():
    found = {(each.partition, each.offset): group_log.seconds(each) for each in group_log.waits(PEACE, APPENDED)}
    # What was handled twice counts once.
    assert found[0, 9] == 0.5 and found[0, 17] == 3.4 and found[1, 5] == 0.5 and found[1, 12] == 0.5
    assert set(found) == set(APPENDED)
    assert group_log.waits(PEACE, {}) == []
