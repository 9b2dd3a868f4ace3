"""The producer omits its trace headers only where the broker has reported an old message format."""

import pytest

import kiel
from kiel.protocol import errors
from tests.support.clients import consumer_of
from tests.support.logs import numbers_in
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.transaction_helpers import connected_producer, scripted_cluster

UNKNOWN = "UNKNOWN_SERVER_ERROR"
OLD_FORMAT = "UNSUPPORTED_FOR_MESSAGE_FORMAT"


@pytest.mark.parametrize(
    "acks, errors_per_record, expected",
    [
        pytest.param("all", [[OLD_FORMAT], []], {0: False, 1: False}, id="old format"),
        pytest.param("all", [[UNKNOWN], []], {1: True}, id="unrelated error"),
        pytest.param(1, [[UNKNOWN], []], {1: True}, id="unrelated error without idempotence"),
        pytest.param(0, [[UNKNOWN], []], {1: True}, id="unrelated error without acknowledgements"),
    ],
)
@on_loop()
def test_trace_headers_after_errors(spans, logbook, acks, errors_per_record, expected):
    """`expected` is {number of a stored record: whether it has headers}."""
    with scripted_cluster(brokers=1, partitions=1) as cluster:
        producer = yield connected_producer(cluster, transactional_id=None, required_acks=acks)
        for number, names in enumerate(errors_per_record):
            cluster.brokers[0].on("produce", [Error(errors.named(name).code) for name in names])
            with spans.tracer.start_as_current_span("request"):
                sent = producer.produce("t", b"%d" % number)
            if number in expected:
                yield sent
            else:
                with pytest.raises(kiel.ProduceError, match=UNKNOWN):
                    yield sent
        consumer = yield consumer_of(cluster)
        records = yield consumer.consume_records("t", start=consumer.BEGINNING)
        assert {record.value: bool(record.headers) for record in records} == expected
        yield [producer.close(), consumer.close()]
    logbook.allow(UNKNOWN)


@pytest.mark.parametrize("is_old_again", [False, True])
@on_loop()
def test_format_of_recreated_topic_is_learned_again(spans, logbook, is_old_again):
    refusal = Error(errors.named(OLD_FORMAT).code)
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, transactional_id=None)
        cluster.brokers[0].on("produce", [refusal])
        yield producer.produce("t", b"1")
        cluster.delete("t")
        cluster.create_topic("t", [[1]])
        yield producer.cluster.refresh()
        cluster.brokers[0].on("produce", [refusal] if is_old_again else [])
        with spans.tracer.start_as_current_span("request"):
            sent = producer.produce("t", b"2")
        yield sent
        consumer = yield consumer_of(cluster)
        (record,) = yield consumer.consume_records("t", start=consumer.BEGINNING)
        ((_, _, sequence, _),) = numbers_in(cluster.log("t", 0))
        assert (sequence, bool(record.headers)) == ((-1, False) if is_old_again else (0, True))
        yield [producer.close(), consumer.close()]
    logbook.expect("topic t was recreated")
