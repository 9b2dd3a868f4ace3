"""close() sends every record that produce() has accepted, however far the producer's thread is behind."""

import concurrent.futures
import threading

import pytest

import kiel
from kiel.blocking.producer_thread import RECORDS_PER_ITERATION
from tests.support.waiting import block_until

pytestmark = pytest.mark.embedded


def test_close_sends_a_backlog_of_several_iterations(cluster):
    is_blocked = threading.Event()
    may_continue = threading.Event()

    def block_producer_thread(key, partitions):
        is_blocked.set()
        may_continue.wait()
        return partitions[0]

    def is_closing():
        try:
            sent.append(producer.produce("orders", len(sent)))
        except kiel.ClosedError:
            return True
        return False

    producer = kiel.BlockingProducer(cluster.brokers, partitioner=block_producer_thread)
    with concurrent.futures.ThreadPoolExecutor() as executor:
        try:
            sent = [producer.produce("orders", 0)]
            assert is_blocked.wait(60)
            sent += [producer.produce("orders", number) for number in range(1, 4 * RECORDS_PER_ITERATION)]
            closing = executor.submit(producer.close, timeout_ms=60000)
            block_until(is_closing)
        finally:
            may_continue.set()
        closing.result()
    assert [future.result(0).offset for future in sent] == list(range(len(sent)))
