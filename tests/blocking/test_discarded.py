"""A BlockingProducer that the application discards, as a process pool does with each task's copy."""

import copy
import gc
import pickle
import subprocess
import sys
import threading

import pytest

import kiel
from tests.support.embedded import ROOT
from tests.support.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def has_threads():
    return any(each.name.startswith("kiel-producer") for each in threading.enumerate())


@pytest.mark.parametrize("is_awaited", [False, True])
def test_unpickled_copies_send_their_records_and_end_their_threads(cluster, is_awaited):
    pickled = pickle.dumps(kiel.BlockingProducer(cluster.brokers))

    def task(number):
        producer = pickle.loads(pickled)
        sent = producer.produce("orders", number)
        if is_awaited:
            sent.result()
        return sent

    sent = [task(number) for number in range(5)]
    block_until(lambda: not has_threads())
    assert sorted(each.result().offset for each in sent) == sorted(cluster.values("orders")) == list(range(5))


def test_discarded_producer_waits_for_broker(cluster):
    cluster.broker_down()
    sent = kiel.BlockingProducer(cluster.brokers).produce("orders", 1)
    cluster.broker_up()
    assert sent.result().offset == 0
    block_until(lambda: not has_threads())


def test_discarded_producer_ends_after_its_record_expires(refusing_address, logbook):
    sent = kiel.BlockingProducer(refusing_address, delivery_timeout_ms=100).produce("orders", 1)
    with pytest.raises(kiel.ProduceError, match="within delivery_timeout_ms"):
        sent.result()
    block_until(lambda: not has_threads())
    logbook.expect("within delivery_timeout_ms")


def test_discarded_shallow_copy_leaves_original_open(cluster):
    with kiel.BlockingProducer(cluster.brokers) as producer:
        copy.copy(producer).produce("orders", 1).result()
        producer.flush()
        assert producer.produce("orders", 2).result().offset == 1


def collect_with_owner(brokers, before, finalize):
    """Collect a producer that `before` has used, and then its owner, whose finalizer calls `finalize` with it."""

    class Owner:
        def __del__(self):
            finalize(self.producer)

    gc.disable()
    try:
        producer = kiel.BlockingProducer(brokers)
        before(producer)
        # The garbage collector finalizes older objects first.
        owner = Owner()
        owner.producer, owner.cycle = producer, owner
        del owner, producer
        gc.collect()
    finally:
        gc.enable()


def test_finalizer_of_owner_produces_in_order_without_waiting_for_broker(cluster):
    revived = []

    def finalize(producer):
        producer.produce("orders", 2)
        revived.append(producer)

    cluster.broker_down()
    collect_with_owner(cluster.brokers, lambda producer: producer.produce("orders", 1), finalize)
    cluster.broker_up()
    with revived.pop() as producer:
        producer.flush()
        producer.produce("orders", 3)
    assert cluster.values("orders") == [1, 2, 3]


def test_flush_in_finalizer_of_owner_keeps_the_threads(cluster):
    revived = []

    def finalize(producer):
        with pytest.raises(kiel.DeadlineError):
            producer.flush(1)
        revived.append(producer)

    cluster.broker_down()
    sent = []
    collect_with_owner(cluster.brokers, lambda producer: sent.append(producer.produce("orders", 1)), finalize)
    cluster.broker_up()
    with revived.pop() as producer:
        sent[0].result()
        producer.flush()
        assert producer.health()["state"] == "connected"


def test_finalizer_of_owner_can_produce_after_threads_have_ended(cluster):
    def finalize(producer):
        block_until(lambda: not has_threads())
        producer.produce("orders", 2)
        producer.close()

    collect_with_owner(cluster.brokers, lambda producer: producer.produce("orders", 1), finalize)
    assert cluster.values("orders") == [1, 2]


def test_exit_waits_for_callbacks_of_discarded_producer(cluster):
    program = """
import sys, threading, time, kiel

def send():
    producer = kiel.BlockingProducer(sys.argv[1], linger_ms=100)
    for number in range(5):
        producer.produce("orders", number).add_done_callback(report)

def report(_):
    started.set()
    time.sleep(0.1)
    print("done", flush=True)

started = threading.Event()
send()
started.wait()
time.sleep(0.15)
"""
    output = subprocess.check_output([sys.executable, "-c", program, cluster.bootstrap], text=True, cwd=ROOT)
    assert output.split() == ["done"] * 5
