"""The failure table: every service listing of the README and the manual, under every failure that applies to it.

``service_listings.py`` has the rows. CI runs ``SAMPLE``, and ``make test-release`` the other cells.
"""

import contextlib
import itertools
import re
import signal
import time

import pytest

from tests.docs import blocks, service_listings
from tests.docs.running_service import PARTITIONS, RunningService
from tests.docs.service_listings import CONSUME_LOOP, LISTINGS, OWN_LOOP, PROCESS, REPLACES_WORKER, STOPS

SAMPLE = {
    ("own_signal_handler", "sigterm_while_computing"),
    ("own_signal_handler", "loop_fails_later"),
    ("own_signal_handler_with_process", "ctrl_c_while_computing"),
    ("upgrading", "sigterm_while_computing"),
    ("readme", "kafka_down_during_stop"),
    ("ioloop_start", "forked_workers"),
    ("typed_service", "loop_fails_at_start"),
    ("typed_service", "loop_fails_later"),
    ("gunicorn", "forked_workers"),
}

# The handler stays busy for this long after a signal, so that a host has time to pass the signal on.
BUSY_SECONDS = 0.5
# A process must have exited, or have been replaced, this long after its consume loop failed.
REACTION_SECONDS = 15
# It replaces the 25 s of timeout_ms, which each outage would otherwise use up.
SHUTDOWN_SECONDS = 3
# What a host needs for its own exit on a busy machine. A close() with its default timeout of 30 s exceeds it.
EXIT_SECONDS = 15

OUTAGE = re.compile(r"NoBrokersError|no broker")
UNSENT = re.compile(r"\d+ records? .*(not acknowledged|unsent|not sent|may be lost)")


def start_busy_handler(service, order_id):
    """Start the service with a backlog, and wait until it handles the first order."""
    service.submit(order_id)
    for number in range(5):
        service.submit("order-%d" % number)
    service.start()
    service.wait_while_running(lambda: service.reported("started"))


def signal_and_release(service, number):
    service.send_signal(number)
    time.sleep(BUSY_SECONDS)
    service.release()


def delay_next_records(service):
    """Only a shutdown that waits for its producer stores a record that needs these retries."""
    service.cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 2)


def assert_nothing_lost_or_repeated(service):
    stored = [each["id"] for each in service.cluster.values("invoices") if each["id"].startswith("accepted-")]
    assert sorted(stored) == sorted(service.reported("accepted"))
    if service.listing.loop:
        assert sorted(service.committed_orders()) == sorted(service.reported("handled"))
        assert service.members() == []


def assert_no_errors(service):
    if service.listing.exit_errors is None:
        assert "Traceback" not in service.log()
    else:
        assert set(re.findall(r"(?m)^kiel\.[\w.]+\.(\w+Error)", service.log())) <= set(service.listing.exit_errors)


def assert_graceful_exit(service):
    assert service.exit_status() in service.listing.statuses
    assert_nothing_lost_or_repeated(service)
    assert_no_errors(service)


def stop_busy_handler(service, number):
    start_busy_handler(service, "compute")
    delay_next_records(service)
    signal_and_release(service, number)
    assert_graceful_exit(service)
    assert "compute" in service.reported("handled")


def sigterm_while_computing(service):
    stop_busy_handler(service, signal.SIGTERM)


def ctrl_c_while_computing(service):
    stop_busy_handler(service, signal.SIGINT)


def start_counting_consumers(service):
    for consumer in "kiel.ManagedConsumer", "kiel.GroupedConsumer":
        service.wrap(consumer, "probe.counted(%s)")
    service.start()


def assert_failure_is_not_hidden(service, error):
    """Call this when the consume loop fails."""
    service.wait_for(lambda: re.search(error, service.log()), REACTION_SECONDS)
    if service.listing.after_failure == REPLACES_WORKER:
        service.wait_for(lambda: len(service.processes("created")) > 1, REACTION_SECONDS)
    elif service.listing.after_failure == STOPS:
        assert service.exit_status(REACTION_SECONDS) in service.listing.statuses
        assert service.members() == []
    else:
        assert service.exit_status(REACTION_SECONDS) != 0


def loop_fails_at_start(service):
    if service.listing.loop == CONSUME_LOOP:
        service.wrap("kiel.consume_until_closed", "probe.overriding(%s, handler_timeout_ms=0)")
        error = "handler_timeout_ms must be"
    else:
        error = "TOPIC_AUTHORIZATION_FAILED"
        service.cluster.topic_error(service.listing.topic, error)
    start_counting_consumers(service)
    service.wait_while_running(lambda: error in service.log())
    assert_failure_is_not_hidden(service, error)


def loop_fails_later(service):
    service.submit("order-0")
    if service.listing.loop == OWN_LOOP:
        service.submit("raise")
        error = "ValueError: the handler has a bug"
    elif service.listing.loop == PROCESS:
        service.submit("reject", partition=1)
        service.wrap("consumer.process", 'probe.overriding(%s, on_failure="raise")')
        error = "stopped with an error: .*the order is invalid"
    else:
        service.submit("reject", partition=1)
        service.wrap("kiel.consume_until_closed", 'probe.overriding(%s, on_failure="raise")')
        error = "has stopped: .*the order is invalid"
    start_counting_consumers(service)
    service.wait_while_running(lambda: service.reported("failing"))
    assert_failure_is_not_hidden(service, error)


def kafka_down_at_start(service):
    service.cluster.broker_down()
    service.submit("order-0")
    service.start()
    service.wait_while_running(lambda: OUTAGE.search(service.log()))
    service.cluster.broker_up()
    service.submit("order-1")
    service.wait_for(lambda: "order-1" in service.reported("handled") or service.has_exited())
    if "order-1" not in service.reported("handled"):
        assert not service.listing.starts_without_kafka
        assert service.exit_status() != 0
        assert "NoBrokersError" in service.log()


def kafka_down_during_stop(service):
    for function in "kiel.run_until_stopped", "kiel.shut_down":
        service.wrap(function, "probe.overriding(%%s, timeout_ms=%d)" % (SHUTDOWN_SECONDS * 1000))
    service.cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 100)
    start_busy_handler(service, "compute")
    service.cluster.broker_down()
    signal_and_release(service, service.listing.signals[0])
    service.exit_status((service.listing.close_seconds or SHUTDOWN_SECONDS) + EXIT_SECONDS)
    if service.reported("accepted"):
        assert UNSENT.search(service.log())


def forked_workers(service):
    numbers = itertools.count()

    def both_have_handled():
        for partition in PARTITIONS:
            service.submit("order-%d" % next(numbers), partition)
        return len(service.processes("handled")) == 2

    service.start(service.listing.forking)
    service.wait_while_running(both_have_handled)
    service.send_signal(signal.SIGTERM, to_all=not service.listing.forwards_signals)
    status = service.exit_status()
    if service.listing.forwards_signals:  # Tornado's parent process ends at once.
        assert status in service.listing.statuses
    assert_nothing_lost_or_repeated(service)
    assert_no_errors(service)


def failures_of(listing):
    if signal.SIGTERM in listing.signals:
        yield sigterm_while_computing
    yield ctrl_c_while_computing
    if listing.loop:
        yield loop_fails_at_start
        yield loop_fails_later
    yield kafka_down_at_start
    yield kafka_down_during_stop
    if listing.forking:
        yield forked_workers


def cells():
    for listing in LISTINGS:
        for failure in failures_of(listing):
            cell = listing.name, failure.__name__
            marks = () if cell in SAMPLE else pytest.mark.release
            yield pytest.param(listing, failure, id="-".join(cell), marks=marks)


@pytest.mark.slow
@pytest.mark.timeout(600)  # The first test of a host installs it.
@pytest.mark.parametrize("listing, failure", list(cells()))
def test_listing_survives_failure(kiel_cluster, kiel_zookeeper, logbook, listing, failure):
    with contextlib.closing(RunningService(listing, kiel_cluster, kiel_zookeeper)) as service:
        try:
            failure(service)
        finally:
            print(service.log())  # pytest shows it if the test failed
    logbook.allow("the version is not advertised")  # the embedded broker's warning about a client for Kafka 0.9


def test_every_service_listing_has_a_row():
    assert service_listings.without_a_row() == [], "add a row to tests/docs/service_listings.py"


@pytest.mark.parametrize("listing", LISTINGS, ids=lambda listing: listing.name)
def test_row_matches_its_listing(listing):
    assert any("probe.work(" in code for code in listing.files().values())


def test_listing_that_hides_a_failure_in_its_exit_status_names_a_restart_policy():
    for listing in LISTINGS:
        if listing.after_failure == STOPS:
            for page in listing.pages():
                assert "restart-policy" in blocks.page(page), listing.name


def test_sample_names_cells_of_the_table():
    assert SAMPLE <= {(listing.name, failure.__name__) for listing in LISTINGS for failure in failures_of(listing)}
