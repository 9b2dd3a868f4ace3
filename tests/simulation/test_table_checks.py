"""Each Table check rejects a history that breaks its guarantee, and accepts the documented outcomes."""

import pytest

from tests.simulation.checks import check, tables
from tests.simulation.history import ABORTED, FAULT, Condition, History
from tests.simulation.table_history import (
    CATCH_UP,
    CONNECT,
    INCARNATION,
    TABLE_RUN,
    WAIT_FOR,
    Change,
    Reader,
    Snapshot,
    TableRun,
    Wait,
    Write,
)

# Each write of tea has its time as its offset. The topic is recreated at time 100.
WRITES = [
    Write("tea", 1),
    Write("tea", 2, offset=2, written_at=2, decided_at=2),
    Write("tea", 3, offset=3, written_at=3, decided_at=3),
    Write("tea", 4, offset=4, written_at=4, decided_at=4, state=ABORTED),
    Write("tea", None, offset=50, written_at=50, decided_at=50),
]
SECOND, THIRD = WRITES[1:3]
RECREATED = Write("milk", 9, incarnation=1, written_at=100, decided_at=100)


def contents(incarnation=0, **values):
    return {INCARNATION: incarnation, **values}


def violations(each, conditions=(), **observed):
    run = TableRun(created_at=[0, 100], readers=[Reader("table", **observed)])
    for write in [Write(INCARNATION, 0), *WRITES, Write(INCARNATION, 1, 1, written_at=100), RECREATED]:
        run.add(write)
    history = History(None)
    history.mark(TABLE_RUN, run)
    history.conditions += conditions
    return [violation.kind for violation in check(history, [each])]


def change(time, old, new, seconds=0):
    return Change(time, time + seconds, "tea", old, new, new)


LOAD = Wait(CONNECT, 0, 1, contents(tea=1))


@pytest.mark.parametrize(
    "snapshot, expected",
    [
        (Snapshot(101, contents(tea=3)), []),
        (Snapshot(101, contents(1, milk=9)), []),
        (Snapshot(101, contents(1)), ["incomplete load served"]),
        (Snapshot(101, contents(1, milk=9, tea=3)), ["value that is not in the topic"]),
        (Snapshot(5, contents(tea=3, coffee=4)), ["value that is not in the topic"]),
        (Snapshot(5, contents(tea=4)), ["incomplete load served"]),
    ],
)
def test_partial_mixed_or_aborted_contents_are_rejected(snapshot, expected):
    assert violations(tables.tables_serve_one_complete_load, snapshots=[snapshot]) == expected


@pytest.mark.parametrize(
    "later, is_newer",
    [
        (Snapshot(6, contents(tea=3)), True),
        (Snapshot(6, contents(tea=1)), False),
        (Snapshot(6, contents()), False),
        (Snapshot(51, contents()), True),
    ],
)
def test_older_value_or_absence_without_a_tombstone_is_rejected(later, is_newer):
    snapshots = [Snapshot(5, contents(tea=2)), later]
    assert violations(tables.keys_never_go_back, snapshots=snapshots) == ["key went back"] * (not is_newer)


@pytest.mark.parametrize("warned_at, expected", [(61, []), (59, ["key went back"]), (-1, ["key went back"])])
def test_deleted_key_may_go_back_only_after_the_warning_of_a_slow_reload(monkeypatch, warned_at, expected):
    monkeypatch.setattr(WRITES[4], "removed_at", 60)
    snapshots = [Snapshot(5, contents(tea=3)), Snapshot(61, contents(tea=2))]
    assert violations(tables.keys_never_go_back, snapshots=snapshots, warned_at=warned_at) == expected


@pytest.mark.parametrize("removed_at, expected", [(6, []), (8, ["key went back"])])
def test_aborted_value_may_be_undone_only_after_compaction(monkeypatch, removed_at, expected):
    monkeypatch.setattr(WRITES[3], "removed_at", removed_at)
    snapshots = [Snapshot(5, contents(tea=4)), Snapshot(7, contents(tea=3))]
    assert violations(tables.keys_never_go_back, snapshots=snapshots, reads_committed=False) == expected


@pytest.mark.parametrize(
    "wait, expected",
    [
        (Wait(WAIT_FOR, 5, 6, contents(tea=2), SECOND), []),
        (Wait(WAIT_FOR, 5, 6, contents(tea=2), THIRD), ["wait_for() returned early"]),
        (Wait(CATCH_UP, 5, 6, contents(tea=2)), ["catch_up() returned early"]),
        (Wait(CONNECT, 51, 52, contents(tea=3)), ["connect() returned early"]),
        (Wait(CATCH_UP, 101, 102, contents()), ["catch_up() returned before a reload"]),
        (Wait(WAIT_FOR, 101, 102, contents(), RECREATED, 0), []),
        (Wait(WAIT_FOR, 101, 102, contents(), RECREATED, 1), ["wait_for() returned before a reload"]),
    ],
)
def test_wait_that_returns_without_its_writes_is_rejected(wait, expected):
    assert violations(tables.waits_return_with_their_writes, waits=[wait]) == expected


@pytest.mark.parametrize("fault_at, expected", [(20, []), (5, ["slow wait"]), (30, ["slow wait"])])
def test_only_a_recent_fault_explains_a_slow_wait(fault_at, expected):
    faults = [Condition(FAULT, "delay", fault_at, fault_at)]
    assert violations(tables.waits_are_prompt, faults, waits=[Wait(CATCH_UP, 20, 22, None)]) == expected


@pytest.mark.parametrize("values, expected", [({}, []), ({"tea": 3}, ["table differs from the log"])])
def test_missed_tombstone_is_rejected(values, expected):
    assert violations(tables.caught_up_tables_equal_the_log, final=Snapshot(60, contents(**values))) == expected


@pytest.mark.parametrize(
    "changes, expected",
    [
        ([change(2, 1, 2), change(3, 2, 3)], []),
        ([change(2, 1, 2), change(3, None, 3)], ["wrong callback"]),
        ([change(2, 1, 2, seconds=2), change(3, 2, 3)], ["callbacks overlap"]),
        ([change(2, 1, 2)], ["change not reported"]),
    ],
)
def test_callbacks_that_do_not_add_up_to_the_contents_are_rejected(changes, expected):
    observed = dict(waits=[LOAD], changes=changes, final=Snapshot(5, contents(tea=3)))
    assert violations(tables.callbacks_match_the_changes, **observed) == expected


def test_skipped_update_is_rejected():
    assert violations(tables.no_update_is_skipped, waits=[LOAD], changes=[change(3, 1, 3)]) == ["update skipped"]


@pytest.mark.parametrize(
    "newer, values, expected",
    [
        (dict(value=2), dict(tea=2), []),
        (dict(value=2), dict(tea=1), ["tables differ"]),
        (dict(value=None), {}, []),
        (dict(value=None), dict(tea=1), ["tables differ"]),
        (dict(value=None, removed_at=5), dict(tea=1), []),
        (dict(value=None, removed_at=5, expired_at=5), dict(tea=1), ["tables differ"]),
    ],
)
def test_tables_may_differ_only_after_the_tombstone_of_a_moved_key_is_compacted(newer, values, expected):
    running = contents(tea=newer["value"]) if newer["value"] else contents()
    readers = [Reader("running", final=Snapshot(9, running)), Reader("new", final=Snapshot(9, contents(**values)))]
    run = TableRun(created_at=[0], readers=readers)
    for write in Write(INCARNATION, 0), Write("tea", 1, offset=1), Write("tea", partition=1, **newer):
        run.add(write)
    history = History(None)
    history.mark(TABLE_RUN, run)
    assert [violation.kind for violation in check(history, [tables.caught_up_tables_are_equal])] == expected


@pytest.mark.parametrize("seen, expected", [(contents(), []), (contents(tea=3), ["catch_up() returned early"])])
def test_catch_up_must_include_a_deletion_whose_tombstone_was_removed(monkeypatch, seen, expected):
    for write in WRITES:
        monkeypatch.setattr(write, "removed_at", 60)
    assert violations(tables.catch_up_returns_with_deletions, waits=[Wait(CATCH_UP, 70, 71, seen)]) == expected
