import pytest

from kiel import exc
from kiel.producing import transaction_state
from kiel.producing.transaction_state import (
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
HUNG_UP = exc.BrokerConnectionError("kafka:9092", "read", "the broker hung up")
CAUSE = exc.KielError("a record was too large")


def broker_error(name):
    return errors.exception(errors.named(name).code, about="t[0]")


def ways():
    """{state: the words that lead there from "new", the fewest there are}."""
    found = {"new": []}
    ends = ["new"]
    while ends:
        state = ends.pop(0)
        for (before, word), after in sorted(TRANSITIONS.items()):
            if before == state and after not in found:
                found[after] = found[state] + [word]
                ends.append(after)
    return found


def machine_in(state):
    made = TransactionState("id")
    for word in ways()[state]:
        made.move(word)
    assert made.state == state
    return made


# -- the table


def test_every_state_can_be_reached_and_no_other_is_named():
    assert set(ways()) == STATES == set(TRANSITIONS.values()) | {"new"}


@pytest.mark.parametrize("state", sorted(STATES - {"fenced"}))
def test_every_state_but_the_last_leads_on_to_another_transaction(state):
    reached = {state}
    ends = [state]
    while ends:
        before = ends.pop()
        news = {after for (each, _), after in TRANSITIONS.items() if each == before} - reached
        reached |= news
        ends += news
    assert "open" in reached


def test_nothing_leads_out_of_fenced():
    assert {after for (state, _), after in TRANSITIONS.items() if state == "fenced"} == {"fenced"}


@pytest.mark.parametrize("state, word", [("new", "begun"), ("open", "begun"), ("open", "ended"), ("in doubt", "begun")])
def test_what_the_table_does_not_have_is_a_fault_of_the_caller(state, word):
    with pytest.raises(KeyError):
        machine_in(state).move(word)


# -- what errors call for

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


@pytest.mark.parametrize("name, expected", [(name, word) for word, names in VERDICTS.items() for name in names])
def test_an_error_calls_for(name, expected):
    assert verdict(broker_error(name)) == expected


@pytest.mark.parametrize("row", [row for row in errors.ROWS if row.code], ids=lambda row: row.name)
def test_what_kafka_retries_is_tried_again_and_nothing_else(row):
    assert (verdict(errors.exception(row.code)) in (RETRY, LOOK_UP)) == row.retriable


def test_a_code_that_is_unknown_aborts():
    assert verdict(errors.exception(9999)) == ABORT


@pytest.mark.parametrize(
    "error, expected",
    [
        (HUNG_UP, LOOK_UP),
        (exc.RequestTimeoutError("kafka:9092", "read", "no answer in time"), LOOK_UP),
        (exc.NoBrokersError("none can be reached"), LOOK_UP),
        (exc.DeadlineError("not in time"), LOOK_UP),
        (exc.ProtocolError("not an answer"), LOOK_UP),
        (exc.AuthenticationError("kafka:9092", "a wrong password"), ABORT),
        (exc.UnsupportedVersionError("too old"), ABORT),
    ],
)
def test_what_goes_wrong_on_the_way_to_a_coordinator_calls_for(error, expected):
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
def test_the_error_that_says_most_decides(names, expected):
    found = decisive([None] + [broker_error(name) for name in names] + [None])
    assert getattr(found, "name", None) == expected


# -- what an application is told


def error_from(call):
    with pytest.raises(exc.KielError) as caught:
        call()
    return caught.value


@pytest.mark.parametrize(
    "state, words",
    [
        ("new", "outside a transaction"),
        ("ready", "outside a transaction"),
        ("committing", "being committed or aborted"),
        ("in doubt", "being committed or aborted"),
        ("aborting", "being committed or aborted"),
    ],
)
def test_a_state_in_which_nothing_can_be_added_says_so(state, words):
    machine = machine_in(state)
    error = error_from(machine.check_open)
    assert isinstance(error, exc.UsageError) and words in str(error) and machine.error() is None


def test_an_open_transaction_takes_whatever_comes():
    machine = machine_in("open")
    assert machine.check_open() is None and machine.error() is None


def test_what_has_failed_dooms_a_transaction_and_the_first_cause_is_told_until_the_next():
    machine = machine_in("open")
    assert machine.fail(CAUSE) and not machine.fail(HUNG_UP)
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


def test_what_was_told_is_not_told_again():
    machine = machine_in("open")
    machine.fail(CAUSE)
    machine.move("aborting")
    machine.move("ended")
    machine.forget()
    assert machine.error() is None and isinstance(error_from(machine.check_open), exc.UsageError)


@pytest.mark.parametrize("state", ["new", "ready", "aborting", "in doubt"])
def test_a_failure_where_no_transaction_can_fail_changes_nothing(state):
    machine = machine_in(state)
    assert not machine.fail(CAUSE)
    assert machine.state == state and machine.error() is None


def test_a_record_that_fails_during_the_commit_dooms_it():
    machine = machine_in("committing")
    assert machine.fail(CAUSE) and machine.state == "abortable"


@pytest.mark.parametrize("state", ["new", "open", "abortable", "committing", "aborting", "fenced"])
def test_a_producer_that_is_fenced_is_over_for_good(state):
    machine = machine_in(state)
    machine.fence(broker_error("PRODUCER_FENCED"))
    machine.forget()
    assert not machine.fail(CAUSE)
    for error in (machine.error(), error_from(machine.check_open)):
        assert isinstance(error, exc.FencedError) and error.cause.name == "PRODUCER_FENCED" and "id" in str(error)


def test_a_transaction_that_is_overdue_names_its_setting():
    assert "transaction_timeout_ms=1500" in str(transaction_state.overdue(1500))
