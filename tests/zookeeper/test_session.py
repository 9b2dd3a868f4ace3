"""Scripts of a session: at this time, this call; then it is in this state, until then, and certain or not."""
import random

import pytest

from kiel.zookeeper.session import DOUBT_SECONDS, TRANSITIONS, Session

TIMEOUT = 12
CONNECTED, HEARD = ("connected", 1), ("heard", 1, 0)
SUSPENDED, EXPIRED, TICK = ("suspended",), ("expired",), ("tick",)


def play(*script):
    session = Session(TIMEOUT)
    for number, (now, call, state, deadline, is_certain) in enumerate(script):
        do(session, now, call)
        assert (session.state, session.deadline) == (state, deadline), "line %d" % number
        assert session.is_certain(now) is is_certain, "line %d" % number
    return session


def do(session, now, call):
    if call[0] == "heard" and len(call) == 3:
        # kazoo received the response immediately.
        call += call[-1:]
    getattr(session, call[0])(*((now,) if call == TICK else call[1:]))


BEGINNING = (
    # A connection alone says nothing of the time that the session has left.
    (0, CONNECTED, "lost", None, False),
    # The leader may have heard of it last when kazoo was quiet for 4 s, 3 s before it was told of that.
    (0.5, HEARD, "connected", 5, True),
    # By now the leader was told of the request before.
    (3.5, ("heard", 1, 3), "connected", 12, True),
)


def test_the_time_out_counts_from_the_last_request_that_the_leader_was_surely_told_of():
    play(
        *BEGINNING + (
            (5, ("heard", 1, 4), "connected", 12, True),
            (6.5, ("heard", 1, 6), "connected", 15, True),
            (7, ("heard", 1, 7), "connected", 16, True),
            (15.9, TICK, "connected", 16, True),
            (15.95, ("heard", 1, 15), "connected", 20, True),
        )
    )


def test_the_time_out_is_what_is_granted_where_that_is_less_than_was_asked_for():
    play(
        (0, ("connected", 1, 6), "lost", None, False),
        (0, HEARD, "connected", 2.5, True),
        (1, ("connected", 2, 40), "lost", None, False),
        (1, ("heard", 2, 1), "connected", 3.5, True),
    )
    play((0, ("connected", 1, 40), "lost", None, False), (0, HEARD, "connected", 5, True))


def test_a_connection_that_comes_back_in_time_changes_nothing():
    play(
        *BEGINNING + (
            (4, SUSPENDED, "suspended", 12, True),
            (5, SUSPENDED, "suspended", 12, True),
            (11, TICK, "suspended", 12, True),
            # Only an answer tells that the session is still there.
            (11.1, CONNECTED, "suspended", 12, True),
            (11.2, ("heard", 1, 11), "connected", 16, True),
        )
    )


def test_a_silence_is_no_loss_and_an_answer_ends_it_however_late_it_comes():
    play(
        *BEGINNING + (
            (4, SUSPENDED, "suspended", 12, True),
            (12, TICK, "silent", None, False),
            (13, SUSPENDED, "silent", None, False),
            (1000, TICK, "silent", None, False),
            # That there is a connection says nothing yet.
            (1000, CONNECTED, "silent", None, False),
            (1000.5, ("heard", 1, 1000), "connected", 1005, True),
        )
    )


@pytest.mark.parametrize("word", [EXPIRED, ("connected", 2)])
def test_a_session_is_lost_after_a_silence_if_zookeeper_says_so(word):
    play(
        *BEGINNING + (
            (4, SUSPENDED, "suspended", 12, True),
            (12, TICK, "silent", None, False),
            (30, word, "lost", None, False),
        )
    )


def test_nothing_is_certain_past_the_time_out_even_before_the_timer_comes():
    session = play(*BEGINNING)
    assert session.is_certain(11.99) and not session.is_certain(12)
    session.suspended()
    assert session.is_certain(11.99) and not session.is_certain(12)


def test_a_loop_that_was_held_leaves_a_doubt_that_an_answer_removes():
    play(
        *BEGINNING + (
            (12, TICK, "doubtful", 12 + DOUBT_SECONDS, False),
            (12.1, ("heard", 1, 12), "connected", 17, True),
        )
    )


def test_a_doubt_lasts_as_long_however_late_it_comes():
    """What ZooKeeper is asked then has to have the time to be answered."""
    play(
        *BEGINNING + (
            (14, TICK, "doubtful", 14 + DOUBT_SECONDS, False),
            (14, TICK, "doubtful", 14 + DOUBT_SECONDS, False),
            (14.1, ("heard", 1, 14), "connected", 19, True),
        )
    )


@pytest.mark.parametrize("call, state", [(TICK, "silent"), (SUSPENDED, "silent"), (EXPIRED, "lost")])
def test_a_doubt_that_no_answer_removes(call, state):
    play(
        *BEGINNING + (
            (12, TICK, "doubtful", 12 + DOUBT_SECONDS, False),
            (12.9, TICK, "doubtful", 12 + DOUBT_SECONDS, False),
            (13, call, state, None, False),
        )
    )


def test_a_new_session_holds_nothing_of_what_the_one_before_held():
    play(
        *BEGINNING + (
            (4, SUSPENDED, "suspended", 12, True),
            (5, ("connected", 2), "lost", None, False),
            # An answer to a request of the session before.
            (5, ("heard", 1, 4), "lost", None, False),
            (7.2, ("heard", 2, 7), "connected", 12, True),
        )
    )


def test_an_answer_that_is_looked_at_after_the_end_of_its_session_brings_nothing_back():
    """The loop hears of both in one go, and the coroutine that waited for the answer runs afterwards."""
    play(
        *BEGINNING + (
            (4, EXPIRED, "lost", None, False),
            (4, ("heard", 1, 3.5), "lost", None, False),
        )
    )


# {state: the script that leads to it}
WAYS = {
    "lost": [(0, CONNECTED)],
    "connected": [(0, CONNECTED), (0, HEARD)],
    "suspended": [(0, CONNECTED), (0, HEARD), (0, SUSPENDED)],
    "doubtful": [(0, CONNECTED), (0, HEARD), (10, TICK)],
    "silent": [(0, CONNECTED), (0, HEARD), (0, SUSPENDED), (10, TICK)],
}
CALLS = {"heard": ("heard", 1, 12), "suspended": SUSPENDED, "expired": EXPIRED, "overdue": TICK}


@pytest.mark.parametrize("state, word", sorted(TRANSITIONS))
def test_each_row_of_the_table_is_met(state, word):
    session = Session(TIMEOUT)
    for now, call in WAYS[state]:
        do(session, now, call)
    assert session.state == state
    do(session, 12, CALLS[word])
    assert session.state == TRANSITIONS[state, word]
    assert session.is_certain(12) is (word == "heard")
    assert (session.deadline is None) is (session.state in ("lost", "silent"))
    assert session.is_in_doubt is (session.state in ("doubtful", "silent"))


def test_only_what_is_lost_or_silent_has_no_end_to_wait_for():
    assert set(WAYS) == {state for state, _ in TRANSITIONS} == set(TRANSITIONS.values())
    assert {state for state in WAYS if (state, "overdue") not in TRANSITIONS} == {"lost", "silent"}


@pytest.mark.parametrize("seed", range(50))
def test_whatever_happens_nothing_is_certain_for_longer_than_zookeeper_has_promised(seed):
    """Never later than the time-out after the last answered request of this session was sent."""
    chance, session = random.Random(seed), Session(TIMEOUT)
    now, newest, promised, met = 0.0, 1, None, set()
    session.connected(newest)
    sent = -TIMEOUT
    for _ in range(800):
        now += chance.choice([0, 0.1, 1, 4, 11]) * chance.random()
        before, word = session.state, chance.choice(["heard"] * 4 + ["tick", "tick", "suspended", "expired", "new"])
        if word == "new":
            newest += 1
            session.connected(newest)
            promised = None
        elif word == "heard":
            session_id = newest - chance.choice([0, 0, 0, 1])
            # ZooKeeper responds in order.
            sent = max(sent, now - 12 * chance.random() ** 3)
            session.heard(session_id, sent, now)
            if session_id == newest:
                promised = sent + TIMEOUT
                met.add((before, word))
        else:
            is_due = session.deadline is not None and now >= session.deadline
            do(session, now, (word,))
            if word != "tick" or is_due:
                met.add((before, "overdue" if word == "tick" else word))
        for later in (now, now + chance.uniform(0, 2 * TIMEOUT)):
            assert not session.is_certain(later) or (promised is not None and later < promised)
        assert session.state not in ("lost", "doubtful", "silent") or not session.is_certain(now)
    # A walk that never gets anywhere would prove nothing.
    assert len(met) > len(TRANSITIONS) / 2


@pytest.mark.parametrize("seed", range(10))
def test_the_leader_never_ends_a_session_that_is_certain_however_its_server_is_cut_off(seed):
    chance = random.Random(seed)
    for _ in range(200):
        session, end = cut_off(chance)
        assert not session.is_certain(end)


def cut_off(chance):
    """(a Session whose server loses its leader at some time, when the leader ends it).

    The server answers only what the leader has agreed to, and tells it every half tick whom it has heard of.
    """
    session, half_tick = Session(TIMEOUT), TIMEOUT / 4.0
    cut, report = chance.uniform(1, 4 * TIMEOUT), half_tick * chance.random()
    counts_from = now = 0.0  # The leader knows of a session when it begins.
    is_to_report = False
    session.connected(1)
    while now < cut:
        # kazoo says something a third of the time-out after the last request.
        now += chance.uniform(0.01, TIMEOUT / 3.0)
        arrives = now + 0.2 * chance.random()
        while report < min(arrives, cut):
            if is_to_report:
                counts_from, is_to_report = report, False
            report += half_tick
        is_to_report = True
        # (Of kazoo's own pings the session hears nothing.)
        if arrives < cut and chance.random() < 0.7:
            session.heard(1, now, arrives)
    return session, counts_from + TIMEOUT


@pytest.mark.parametrize("received", [8, 11])
def test_late_confirmation_counts_as_reported_only_after_its_response(received):
    play(
        *BEGINNING + (
            (received, ("heard", 1, 4, received), "connected", 12, True),
            (received, ("heard", 1, received), "connected", 15, True),
            (received + 2.9, ("heard", 1, received + 2.9), "connected", 15, True),
            (received + 3, ("heard", 1, received + 3), "connected", received + TIMEOUT, True),
        )
    )


@pytest.mark.parametrize("round_trip", [0.01, 1, 2, 2.3])
def test_session_stays_certain_on_a_slow_link(round_trip):
    session = Session(TIMEOUT)
    session.connected(1)
    for number in range(30):
        sent = number * max(round_trip, TIMEOUT / 6.0)
        assert session.is_certain(sent + round_trip) or sent < TIMEOUT
        session.heard(1, sent, sent + round_trip)


@pytest.mark.parametrize("seed", range(5))
def test_expired_session_is_never_certain_under_generated_delays_and_cuts(seed):
    """Each confirmation is treated as the last one before the follower loses its leader."""
    chance = random.Random(seed)

    def delay(longest):
        return chance.choice([0, 0, 0.01, 1]) * chance.uniform(0, longest)

    for _ in range(300):
        session = Session(TIMEOUT)
        session.connected(1)
        half_tick = TIMEOUT / chance.choice([4.0, 10.0])
        phase = chance.uniform(0, half_tick)
        reports = [0.0]  # The leader created the session.
        sent = arrived = received = 0.0
        for _ in range(20):
            arrived = max(arrived, sent + delay(TIMEOUT))
            received = max(received, arrived + delay(TIMEOUT))
            expires = max(each for each in reports if each <= arrived) + TIMEOUT
            if expires <= arrived:
                break
            reports.append(arrived + (phase - arrived) % half_tick)
            session.heard(1, sent, received)
            assert not session.is_certain(expires)
            # A rebalance can send the next confirmation before this one's response.
            sent = chance.choice([sent, received, received]) + delay(TIMEOUT / 3.0)
