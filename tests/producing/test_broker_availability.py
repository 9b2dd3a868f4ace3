from kiel.producing.broker_availability import Availability


def test_a_broker_is_late_when_it_owes_an_answer_for_too_long():
    brokers = Availability(0.1)
    assert not brokers.is_late(1, 1000)
    brokers.sent(1, 1000)
    assert not brokers.is_late(1, 1000.09) and brokers.is_late(1, 1000.2) and not brokers.is_late(2, 1000.2)
    brokers.answered(1, 1000.2)
    assert not brokers.is_late(1, 2000)


def test_each_answer_counts_for_those_that_are_on_their_way():
    brokers = Availability(0.1)
    brokers.sent(1, 0)
    brokers.sent(1, 0.05)
    brokers.answered(1, 0.09)
    assert not brokers.is_late(1, 0.15) and brokers.is_late(1, 0.2)


def test_a_failure_is_no_answer():
    brokers = Availability(0.1)
    brokers.sent(1, 0)
    assert brokers.silent() == []
    brokers.failed(1)
    assert brokers.is_late(1, 1) and brokers.silent() == [1]
    brokers.sent(1, 1)
    brokers.forgive(1)
    assert brokers.is_late(1, 1) and brokers.silent() == []
    brokers.failed(1)
    brokers.forgive(1)
    assert not brokers.is_late(1, 1) and brokers.silent() == []


def test_nobody_is_late_without_a_limit():
    brokers = Availability(0)
    brokers.sent(1, 0)
    assert not brokers.is_late(1, 1000)
