"""A broker that closes the connection on oversized requests, and disconnects that only look like it."""
import pytest

from kiel import exc
from kiel.producing.request_size_probe import payload_bytes
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_4_4, HangUp
from tests.support.transactional import PROTOCOLS, begun, connected, ended, scripted, sent
from tests.support.waiting import failure

LIMIT = 20000


def limited(call):
    return HangUp() if payload_bytes(call.body) > LIMIT else None


@pytest.mark.parametrize("versions", [KAFKA_4_4, KAFKA_0_10], ids=["4.4", "0.10"])
@on_loop()
def test_oversized_record_fails_alone(versions, logbook):
    with scripted(versions=versions) as cluster:
        cluster.brokers[0].on("produce", limited)
        producer = yield connected(cluster, transactional_id=None)
        before, large, after = [producer.produce("t", value) for value in (b"before", b"x" * 30000, b"after")]
        error = yield failure(large)
        assert isinstance(error.cause, exc.RecordTooLargeError) and "a record of 300" in str(error)
        yield [before, after]
        assert values_in(cluster.log("t")) == [b"before", b"after"]
        logbook.expect("socket.request.max.bytes")
        yield producer.close()


@pytest.mark.parametrize("partitions", [1, 4])
@on_loop()
def test_oversized_request_of_small_records_is_split(partitions):
    with scripted(partitions=partitions) as cluster:
        cluster.brokers[0].on("produce", limited)
        producer, values = (yield connected(cluster, transactional_id=None)), [b"%3000d" % n for n in range(16)]
        yield [producer.produce("t", value, partition=n % partitions) for n, value in enumerate(values)]
        for partition in range(partitions):
            assert values_in(cluster.log("t", partition)) == values[partition::partitions]
        yield producer.close()


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("fault", ["outage", "lost response"])
@on_loop()
def test_ordinary_disconnects_neither_fail_nor_duplicate_records(fault, count):
    def answer(call):
        if call.body.topic_data[0].name == "t":
            attempts.append(cluster.brokers[0].usual(call))
        elif fault == "lost response":
            return None
        return HangUp() if len(attempts) < 8 else None

    with scripted() as cluster:
        attempts, values = [], [b"%30000d" % n for n in range(count)]
        cluster.brokers[0].on("produce", answer)
        producer = yield connected(cluster, transactional_id=None)
        yield [producer.produce("t", value) for value in values]
        assert values_in(cluster.log("t")) == values and len(attempts) == 8
        yield producer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop()
def test_oversized_record_aborts_only_its_transaction(protocol, logbook):
    with scripted(protocol) as cluster:
        cluster.brokers[0].on("produce", limited)
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        transaction.produce("t", b"x" * 30000)
        assert isinstance((yield failure(transaction.commit())).cause, exc.RecordTooLargeError)
        logbook.expect("socket.request.max.bytes")
        yield sent(producer, b"next")
        assert ended(cluster)[-1] == ("committed", [b"next"])
        yield producer.close()
