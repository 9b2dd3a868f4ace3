import pytest

from kiel import exc
from kiel.producing.transactions import state as transaction_state
from kiel.producing.transactions.state import (
    ABORT,
    FENCED,
    LOOK_UP,
    RETRY,
    TRANSITIONS,
    TransactionState,
    decisive,
    verdict,
)
from kiel.protocol import errors

STATES = {state for state, _ in TRANSITIONS}
DISCONNECTED = exc.BrokerConnectionError("kafka:9092", "read", "the broker hung up")
CAUSE = exc.KielError("a record was too large")


def broker_error(name):
    return errors.exception(errors.named(name).code, about="t[0]")


def shortest_paths():
    """Return {state: the shortest list of events that leads to it from "new"}."""
    found = {"new": []}
    frontier = ["new"]
    while frontier:
        state = frontier.pop(0)
        for (before, event), after in sorted(TRANSITIONS.items()):
            if before == state and after not in found:
                found[after] = found[state] + [event]
                frontier.append(after)
    return found


def machine_in(state):
    machine = TransactionState("id")
    for event in shortest_paths()[state]:
        machine.move(event)
    assert machine.state == state
    return machine


# -- the transition table


def test_every_state_in_transition_table_is_reachable():
    assert set(shortest_paths()) == STATES == set(TRANSITIONS.values()) | {"new"}


@pytest.mark.parametrize("state", sorted(STATES - {"fenced"}))
def test_every_state_except_fenced_can_reach_open(state):
    reached = {state}
    frontier = [state]
    while frontier:
        before = frontier.pop()
        new_states = {after for (each, _), after in TRANSITIONS.items() if each == before} - reached
        reached |= new_states
        frontier += new_states
    assert "open" in reached


def test_fenced_state_is_terminal():
    assert {after for (state, _), after in TRANSITIONS.items() if state == "fenced"} == {"fenced"}


@pytest.mark.parametrize(
    "state, event", [("new", "begun"), ("open", "begun"), ("open", "ended"), ("in doubt", "begun")]
)
def test_invalid_transition_raises_key_error(state, event):
    with pytest.raises(KeyError):
        machine_in(state).move(event)


# -- the action for each error

VERDICTS = {
    FENCED: ["PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH"],
    LOOK_UP: ["COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR"],
    RETRY: [
        "COORDINATOR_LOAD_IN_PROGRESS",
        "CONCURRENT_TRANSACTIONS",
        "REQUEST_TIMED_OUT",
        "UNKNOWN_TOPIC_OR_PARTITION",
        "NOT_LEADER_OR_FOLLOWER",
        "KAFKA_STORAGE_ERROR",
    ],
    ABORT: [
        "UNKNOWN_SERVER_ERROR",
        "INVALID_TXN_STATE",
        "INVALID_PRODUCER_ID_MAPPING",
        "UNKNOWN_PRODUCER_ID",
        "OUT_OF_ORDER_SEQUENCE_NUMBER",
        "TRANSACTION_ABORTABLE",
        "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
        "TOPIC_AUTHORIZATION_FAILED",
        "GROUP_AUTHORIZATION_FAILED",
        "ILLEGAL_GENERATION",
        "UNKNOWN_MEMBER_ID",
        "FENCED_INSTANCE_ID",
        "OFFSET_METADATA_TOO_LARGE",
        "OPERATION_NOT_ATTEMPTED",
        "INVALID_REQUEST",
        "UNSUPPORTED_FOR_MESSAGE_FORMAT",
        "INVALID_TRANSACTION_TIMEOUT",
    ],
}


@pytest.mark.parametrize("name, expected", [(name, action) for action, names in VERDICTS.items() for name in names])
def test_broker_error_causes_fencing_coordinator_lookup_retry_or_abort(name, expected):
    assert verdict(broker_error(name)) == expected


@pytest.mark.parametrize("row", [row for row in errors.ROWS if row.code], ids=lambda row: row.name)
def test_only_retriable_error_codes_are_retried(row):
    assert (verdict(errors.exception(row.code)) in (RETRY, LOOK_UP)) == row.retriable


def test_unknown_error_code_aborts_transaction():
    assert verdict(errors.exception(9999)) == ABORT


@pytest.mark.parametrize(
    "error, expected",
    [
        (DISCONNECTED, LOOK_UP),
        (exc.RequestTimeoutError("kafka:9092", "read", "no answer in time"), LOOK_UP),
        (exc.NoBrokersError("none can be reached"), LOOK_UP),
        (exc.DeadlineError("not in time"), LOOK_UP),
        (exc.ProtocolError("not an answer"), LOOK_UP),
        (exc.AuthenticationError("kafka:9092", "a wrong password"), ABORT),
        (exc.UnsupportedVersionError("too old"), ABORT),
    ],
)
def test_connection_error_triggers_coordinator_lookup_unless_permanent(error, expected):
    assert verdict(error) == expected


@pytest.mark.parametrize(
    "names, expected",
    [
        ([], None),
        (["NOT_COORDINATOR"], "NOT_COORDINATOR"),
        (["TOPIC_AUTHORIZATION_FAILED", "PRODUCER_FENCED"], "PRODUCER_FENCED"),
        (["OPERATION_NOT_ATTEMPTED", "TOPIC_AUTHORIZATION_FAILED"], "TOPIC_AUTHORIZATION_FAILED"),
        (["OPERATION_NOT_ATTEMPTED", "UNKNOWN_TOPIC_OR_PARTITION"], "UNKNOWN_TOPIC_OR_PARTITION"),
        (["COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR"], "NOT_COORDINATOR"),
        (["COORDINATOR_LOAD_IN_PROGRESS", "ILLEGAL_GENERATION"], "ILLEGAL_GENERATION"),
    ],
)
def test_most_severe_partition_error_is_selected(names, expected):
    found = decisive([None] + [broker_error(name) for name in names] + [None])
    assert getattr(found, "name", None) == expected


# -- errors raised to the application


def error_from(call):
    with pytest.raises(exc.KielError) as caught:
        call()
    return caught.value


@pytest.mark.parametrize(
    "state, message",
    [
        ("new", "outside a transaction"),
        ("ready", "outside a transaction"),
        ("committing", "being committed or aborted"),
        ("in doubt", "being committed or aborted"),
        ("aborting", "being committed or aborted"),
    ],
)
def test_check_open_raises_usage_error_without_open_transaction(state, message):
    machine = machine_in(state)
    error = error_from(machine.check_open)
    assert isinstance(error, exc.UsageError) and message in str(error) and machine.error() is None


def test_check_open_passes_in_open_transaction():
    machine = machine_in("open")
    assert machine.check_open() is None and machine.error() is None


def test_first_abortable_error_is_reported_until_next_transaction():
    machine = machine_in("open")
    assert machine.fail(CAUSE) and not machine.fail(DISCONNECTED)
    first = error_from(machine.check_open)
    second = machine.error()
    assert isinstance(first, exc.TransactionAbortedError) and first.cause is second.cause is CAUSE
    assert first is not second
    machine.move("aborting")
    assert machine.error().cause is CAUSE
    machine.move("ended")
    assert machine.error().cause is CAUSE
    machine.move("begun")
    assert machine.error() is None and machine.state == "open"


def test_forget_clears_reported_abort_cause():
    machine = machine_in("open")
    machine.fail(CAUSE)
    machine.move("aborting")
    machine.move("ended")
    machine.forget()
    assert machine.error() is None and isinstance(error_from(machine.check_open), exc.UsageError)


@pytest.mark.parametrize("state", ["new", "ready", "aborting", "in doubt"])
def test_failure_is_ignored_without_active_transaction(state):
    machine = machine_in(state)
    assert not machine.fail(CAUSE)
    assert machine.state == state and machine.error() is None


def test_record_failure_during_commit_is_abortable_error():
    machine = machine_in("committing")
    assert machine.fail(CAUSE) and machine.state == "abortable"


@pytest.mark.parametrize("state", ["new", "open", "abortable", "committing", "aborting", "fenced"])
def test_fenced_producer_raises_fenced_error_permanently(state):
    machine = machine_in(state)
    machine.fence(broker_error("PRODUCER_FENCED"))
    machine.forget()
    assert not machine.fail(CAUSE)
    for error in (machine.error(), error_from(machine.check_open)):
        assert isinstance(error, exc.FencedError) and error.cause.name == "PRODUCER_FENCED" and "id" in str(error)


def test_timeout_error_names_transaction_timeout_ms():
    assert "transaction_timeout_ms=1500" in str(transaction_state.overdue(1500))
