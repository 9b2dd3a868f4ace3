"""Records that wait for buffer space."""

from tornado import gen

from kiel import exc
from kiel.runtime import clock
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.transaction_helpers import connected_producer, scripted_cluster
from tests.support.waiting import failure

NOT_ENOUGH_REPLICAS = Error(19)
# The buffer holds one such record.
VALUE = b"x" * 1000
BUFFER_BYTES = 2000


@on_loop(timeout=30)
def test_record_that_waited_for_its_topic_expires_before_newer_records(logbook):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(
            cluster, transactional_id=None, buffer_bytes=BUFFER_BYTES, delivery_timeout_ms=3000
        )
        cluster.brokers[0].on("produce", NOT_ENOUGH_REPLICAS)
        started = clock.now()
        oldest = producer.produce("late", VALUE)
        yield gen.sleep(1)
        newer = [producer.produce("t", VALUE) for _ in range(2)]
        yield gen.sleep(0.5)
        cluster.topics["late"] = {0: 1}
        error = yield failure(oldest)
        assert isinstance(error.cause, exc.DeadlineError) and "waiting for buffer space" in str(error)
        assert clock.now() >= started + 3 and not any(each.done() for each in newer)
        cluster.brokers[0].on("produce", None)
        yield newer
        logbook.expect("delivery_timeout_ms expired")
        yield producer.close()


@on_loop()
def test_lowering_the_delivery_timeout_does_not_reorder_waiting_records():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, transactional_id=None, buffer_bytes=BUFFER_BYTES)
        values = [b"%1000d" % number for number in range(5)]
        results = []
        for value in values:
            producer.delivery_timeout_ms -= 1000
            results.append(producer.produce("t", value))
        yield results
        assert values_in(cluster.log("t")) == values
        yield producer.close()
