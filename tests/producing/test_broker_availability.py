from kiel.producing.partitioner import BrokerAvailability


def test_broker_is_marked_late_when_response_is_overdue():
    brokers = BrokerAvailability(0.1)
    assert not brokers.is_late(1, 1000)
    brokers.sent(1, 1000)
    assert not brokers.is_late(1, 1000.09) and brokers.is_late(1, 1000.2) and not brokers.is_late(2, 1000.2)
    brokers.answered(1, 1000.2)
    assert not brokers.is_late(1, 2000)


def test_response_restarts_timer_for_other_requests_in_flight():
    brokers = BrokerAvailability(0.1)
    brokers.sent(1, 0)
    brokers.sent(1, 0.05)
    brokers.answered(1, 0.09)
    assert not brokers.is_late(1, 0.15) and brokers.is_late(1, 0.2)


def test_failed_request_keeps_broker_late_until_failure_is_cleared():
    brokers = BrokerAvailability(0.1)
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


def test_zero_timeout_never_marks_broker_late():
    brokers = BrokerAvailability(0)
    brokers.sent(1, 0)
    assert not brokers.is_late(1, 1000)
