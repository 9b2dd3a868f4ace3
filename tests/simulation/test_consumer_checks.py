"""The checks of deliveries and commits reject a history that breaks their guarantee, and exempt only what they must."""

import types

import pytest

from tests.simulation import consumer_events as events
from tests.simulation.checks import assignments, check, commits, deliveries
from tests.simulation.history import (
    CLOSING,
    COMMITTED,
    DISTURBED,
    FAULT,
    LATE_HEARTBEAT_JOIN,
    Condition,
    Entry,
    Log,
    Truncation,
)
from tests.simulation.workloads.announcements import Announcements
from tests.support.consumer_histories import TP, history_of, kinds, log_of


@pytest.mark.parametrize(
    "script, expected",
    [
        ("a started, a delivered 0, a delivered 1", []),
        ("a started, a delivered 1", ["record skipped"]),
        ("a started, a delivered 0, a delivered 0", ["record repeated"]),
        ("a started, a delivered 0, a delivered 1, a given_back 1, a delivered 1", []),
        ("a started, a delivered 0, a given_back 0, a delivered 1", ["record skipped"]),
        ("a started, a delivered 0, a sought 3, a given_back 0, a delivered 3", []),
        ("a started, a delivered 0, a sought 1, a given_back 0, a delivered 0", ["record repeated"]),
        ("a started, a sought 3, a delivered 0", ["record repeated"]),
        ("a started, a sought 3, a delivered 0 pending, a delivered 3", []),
        ("a stored 2, b started, b delivered 2", []),
        ("a stored 2, b started, b delivered 0", ["record repeated"]),
        ("a started, b granted, b stored 2, a granted, a started, a delivered 0", ["record repeated"]),
    ],
)
def test_deliveries_must_follow_the_position(script, expected):
    assert kinds(deliveries.deliveries_follow_the_position, history_of(script)) == expected


@pytest.mark.parametrize(
    "script, expected",
    [("a acknowledged 0, a claimed 1", []), ("a acknowledged 0, a claimed 2", ["commit passed an unhandled record"])],
)
def test_acknowledged_offset_must_be_safe_to_commit(script, expected):
    assert kinds(commits.commits_cover_only_acknowledged_records, history_of(script)) == expected


# Each application has received a batch of the records 0 to 2, unless it has abandoned its wrapper.
BATCH = "a started, a delivered 0, a delivered 1, a delivered 2"
EARLY_STOP = f"{BATCH}, a acknowledged 0, a given_back 1"
LOST_TASK = f"{BATCH}, a given_back 0"
ABANDONED_WRAPPER = "a started"


@pytest.mark.parametrize("script, taken", [(EARLY_STOP, 1), (LOST_TASK, 0), (ABANDONED_WRAPPER, 0)])
def test_consumer_must_resume_after_the_taken_records(script, taken):
    def violations(check_function, step):
        return kinds(check_function, history_of(f"{script}, {step}"))

    covering, following = commits.commits_cover_only_acknowledged_records, deliveries.deliveries_follow_the_position
    assert violations(covering, f"a stored {taken}") == []
    assert violations(covering, f"a stored {taken + 1}") == ["commit passed an unhandled record"]
    assert violations(following, f"a delivered {taken}") == []
    assert violations(following, f"a delivered {taken + 1}") == ["record skipped"]


def test_record_at_which_a_loop_stopped_must_not_be_repeated():
    history = history_of(f"{EARLY_STOP}, a delivered 0")
    assert kinds(deliveries.deliveries_follow_the_position, history) == ["record repeated"]


def test_commit_must_not_pass_a_held_record():
    history = history_of("a acknowledged 0, a acknowledged 2, a stored 3")
    history.undecodable_until = {1: 1.0}
    assert kinds(commits.commits_cover_only_acknowledged_records, history) == ["commit passed an unhandled record"]


@pytest.mark.parametrize(
    "deserializing, delivered, is_valid",
    [(3, 3, True), (0, 0, True), (3, 4, False), (None, 3, False), (None, None, False)],
)
def test_only_the_batch_that_was_being_deserialized_may_follow_a_pause(deserializing, delivered, is_valid):
    history = history_of("a paused, a delivered 0")
    pause, delivery = history.consumer_events
    history.consumer_events = [pause._replace(batch=deserializing), delivery._replace(batch=delivered)]
    assert kinds(deliveries.paused_partitions_deliver_nothing, history) == ["paused partition delivered"] * (
        not is_valid
    )


@pytest.mark.parametrize(
    "script, fault, is_valid",
    [
        ("a delivered 0, a acknowledged 0, a stored 1", None, True),
        ("a delivered 0, a acknowledged 0", None, False),
        ("a delivered 0, a acknowledged 0", commits.DELAYED_READ, False),
        ("a delivered 0, a acknowledged 0", "restart", True),
        ("a delivered 0, b granted, a acknowledged 0", None, True),
    ],
)
def test_acknowledgement_must_be_committed_in_time(script, fault, is_valid):
    conditions = [Condition(commits.AUTOCOMMITS, ("a", 0.1), 0, 0)] + [Condition(FAULT, fault, 0, 0)] * bool(fault)
    found = kinds(commits.acknowledgements_are_committed_in_time, history_of(script, conditions=conditions))
    assert found == ["acknowledgement not committed"] * (not is_valid)


@pytest.mark.parametrize("closes_at, expected", [(1, []), (2, ["offset not recommitted"])])
def test_idle_offset_must_be_recommitted_until_its_member_closes(closes_at, expected):
    conditions = [Condition(commits.RECOMMITS, ("a", 1), 0, 0), Condition(CLOSING, "a", closes_at, 9)]
    assert kinds(commits.idle_offsets_are_recommitted, history_of("a stored 1", conditions=conditions)) == expected


@pytest.mark.parametrize("member, expected", [("a", []), ("b", ["offset not recommitted"])])
def test_idle_offset_need_not_be_recommitted_while_its_member_rejoins(member, expected):
    history = history_of(f"a stored 1, {member} must_rejoin", conditions=[Condition(commits.RECOMMITS, ("a", 1), 0, 0)])
    assert kinds(commits.idle_offsets_are_recommitted, history) == expected


@pytest.mark.parametrize(
    "script, expected",
    [
        ("a handed_over 2, a stored 2, b started", []),
        ("a stored 1, a handed_over 2, b started", ["revoked without its commit"]),
    ],
)
def test_revocation_must_commit_the_acknowledged_offset(script, expected):
    assert kinds(commits.revocation_commits_the_acknowledged_offset, history_of(script)) == expected


@pytest.mark.parametrize(
    "steps, expected", [(["b granted"], []), (["b granted"] * 6, ["withdrawn partition delivered"])]
)
def test_member_must_stop_delivering_a_withdrawn_partition(steps, expected):
    history = history_of(", ".join(["a withdrawn", *steps, "a delivered 0"]))
    assert kinds(deliveries.withdrawn_partitions_deliver_nothing, history) == expected


def test_aborted_record_must_be_skipped():
    history = history_of("a started, a delivered 0, a delivered 2, a delivered 9", (0, 9, 2))
    assert kinds(deliveries.deliveries_follow_the_position, history) == ["uncommitted record delivered"]


@pytest.mark.parametrize("record_id, expected", [(11, []), (12, ["record skipped"]), (0, ["record repeated"])])
def test_delivery_must_resume_where_the_log_was_truncated(record_id, expected):
    history = history_of(f"a started, a delivered 0, a delivered 1, a delivered {record_id}", (0, 11, 12))
    history.truncations = [Truncation(0.35, log_of(0, 1), Log(*TP, [Entry(1, 1, COMMITTED)]))]
    assert kinds(deliveries.deliveries_follow_the_position, history) == expected


@pytest.mark.parametrize(
    "function, accepted, rejected, kind",
    [
        (
            deliveries.every_record_is_acknowledged,
            "a sought 3, a acknowledged 3",
            "a sought 2, a acknowledged 3",
            "record not handled",
        ),
        (
            deliveries.paused_partitions_deliver_nothing,
            "a paused, a delivered 0 pending, a resumed, a delivered 1",
            "a paused, a started, a delivered 0",
            "paused partition delivered",
        ),
        (
            deliveries.bounded_reads_end_at_their_offsets,
            "a started, a bounded 1, a delivered 0, a reached 1, a bounded, a delivered 1",
            "a started, a bounded 1, a delivered 0, a delivered 1",
            "bounded read passed its end",
        ),
        (
            deliveries.bounded_reads_end_at_their_offsets,
            "a started, a sought 3, a reached 2",
            "a started, a delivered 0, a reached 2",
            "bounded read ended early",
        ),
        (
            deliveries.only_the_owner_delivers,
            "a granted, b granted, a delivered 0 pending, a granted, a delivered 1",
            "a granted, b granted, a delivered 0",
            "former owner delivered",
        ),
        (
            commits.commits_cover_only_acknowledged_records,
            "a acknowledged 0, a stored 1, a sought 3, a stored 3",
            "a acknowledged 0, a delivered 1, a stored 2",
            "commit passed an unhandled record",
        ),
        (
            commits.commits_move_back_only_on_request,
            "a stored 3, a sought 2, a stored 2, a stored_late 1",
            "a sought 2, a started, a stored 3, a stored 2",
            "commit moved the group back",
        ),
        (
            commits.commits_move_back_only_on_request,
            "a stored 1, a requested 3, a stored 3, a stored 3 reconnected",
            "a stored 1, a requested 3, a stored 3, a stored 2 reconnected",
            "commit moved the group back",
        ),
        (
            commits.commits_move_back_only_on_request,
            "a reset 3, a stored 3, a requested 2, a stored 2",
            "a requested 2, a reset 3, a stored 3, a stored 2",
            "commit moved the group back",
        ),
        (
            commits.only_the_owner_commits,
            "a granted, a stored 1, b granted, b stored 2",
            "a granted, b granted, a stored 1",
            "former owner committed",
        ),
        (
            commits.manual_commits_are_stored,
            "a stored 2, a confirmed 2",
            "a stored 1, a confirmed 2",
            "commit not stored",
        ),
        (
            commits.rebalance_waits_for_the_batch,
            "a delivered 0, a acknowledged 0, a revoked",
            "a delivered 0, a revoked",
            "unacknowledged batch revoked",
        ),
        (
            commits.graceful_handover_repeats_nothing,
            "a delivered 0, a acknowledged 0, a delivered 1, b started, b delivered 1",
            "a delivered 0, a acknowledged 0, b started, b delivered 0",
            "acknowledged record redelivered",
        ),
    ],
)
def test_check_applies_to_a_correct_history_and_rejects_a_wrong_one(function, accepted, rejected, kind):
    history = history_of(accepted)
    assert kinds(function, history) == []
    assert history.applied_checks == {function.__name__}
    assert kinds(function, history_of(rejected)) == [kind]


@pytest.mark.parametrize(
    "condition, is_exempt",
    [
        (Condition(DISTURBED, "a", 0.25, 0.25), True),
        (Condition(DISTURBED, "b", 0.25, 0.25), False),
        (Condition(FAULT, "network_partition", 0, 1), True),
        (Condition(FAULT, "network_partition", 2, 3), False),
        (Condition(FAULT, "leader_move", 0, 1), False),
    ],
)
def test_only_a_fault_of_the_member_at_the_time_explains_a_redelivery(condition, is_exempt):
    history = history_of("a delivered 0, a acknowledged 0, b started, b delivered 0", conditions=[condition])
    assert bool(kinds(commits.graceful_handover_repeats_nothing, history)) != is_exempt


@pytest.mark.parametrize(
    "script, expected",
    [
        ("a started, a reset 2, a delivered 2", []),
        ("a started, a delivered 0", ["record skipped"]),
        ("a started, a reset 2, a delivered 3", ["record skipped"]),
        ("a started, a reset 2, a delivered 2, a delivered 2", ["record repeated"]),
    ],
)
def test_only_a_reset_positions_a_partition_that_does_not_start_at_the_beginning(script, expected):
    history = history_of(script)
    history.starts_at_beginning = False
    assert kinds(deliveries.deliveries_follow_the_position, history) == expected


@pytest.mark.parametrize("script, is_valid", [("a positioned 2, a stored 2", True), ("a positioned 2", False)])
def test_latest_start_position_must_be_committed(script, is_valid):
    history = history_of(script)
    history.settings.consumer["auto_offset_reset"] = "latest"
    assert kinds(commits.latest_start_is_committed, history) == ["start position not committed"] * (not is_valid)


@pytest.mark.parametrize("rejected, steps, is_valid", [("a", 6, True), ("a", 8, False), ("b", 6, False)])
def test_start_commit_must_be_retried_after_its_backoff(rejected, steps, is_valid):
    history = history_of(f"a positioned 2, {rejected} rebalancing 2, " + "b paused, " * (steps - 1) + "a stored 2")
    history.settings.consumer["auto_offset_reset"] = "latest"
    history.settings.client["retry_backoff_ms"] = 200
    assert kinds(commits.latest_start_is_committed, history) == ["start position not committed"] * (not is_valid)


@pytest.mark.parametrize("process, time, is_exempt", [("a", 0.15, True), ("b", 0.15, False), ("a", -4, False)])
def test_late_join_exempts_only_its_member_for_one_session(process, time, is_exempt):
    late_join = Condition(LATE_HEARTBEAT_JOIN, process, time, time)
    history = history_of("a granted, b granted, a delivered 0", conditions=[late_join])
    assert kinds(deliveries.only_the_owner_delivers, history) == ([] if is_exempt else ["former owner delivered"])


@pytest.mark.parametrize(
    "on_error, script, is_valid",
    [("skip", "a started", True), ("raise", "a started", False), ("raise", "a reported 1", True)],
)
def test_invalid_record_must_reach_the_application(on_error, script, is_valid):
    history = history_of(script)
    history.settings.consumer["on_error"] = on_error
    history.invalid_records = {1}
    assert kinds(deliveries.invalid_records_are_reported, history) == ["invalid record not reported"] * (not is_valid)


@pytest.mark.parametrize(
    "assignor, first, second, expected",
    [
        ("sticky", [0, 1], [2], []),
        ("sticky", [0, 1, 2], [], ["unbalanced assignment"]),
        ("range", [0, 1, 2], [], ["unbalanced assignment"]),
        ("sticky", [0, 1], [1, 2], ["partition assigned twice"]),
        ("sticky", [0], [2], ["partition not assigned"]),
        ("cooperative-sticky", [0, 1], [], []),
    ],
)
def test_assignments_must_be_valid_and_balanced(assignor, first, second, expected):
    history = history_of("a started")
    history.settings.topics = {"orders": 3}
    partitions = {"a": [("orders", each) for each in first], "b": [("orders", each) for each in second]}
    history.assignments = [events.Assignment(1, assignor, {"a": ["orders"], "b": ["orders"]}, partitions)]
    assert [violation.kind for violation in check(history, assignments.CHECKS)] == expected


def test_late_rebalance_callback_does_not_withdraw_newer_partitions():
    violations = []
    history = types.SimpleNamespace(violate=lambda kind, text: violations.append(kind))
    announcements = Announcements(types.SimpleNamespace(name="a", world=types.SimpleNamespace(history=history)))
    earlier, later = {("t", 0)}, {("t", 0), ("t", 1)}
    announcements.assigned(later)
    announcements.succeeded(later)
    announcements.succeeded(earlier)
    for partition in 1, 2:
        announcements.call_started("t", None)
        announcements.call_returned("t", [types.SimpleNamespace(topic="t", partition=partition)])
    assert violations == ["unassigned partition delivered"]
