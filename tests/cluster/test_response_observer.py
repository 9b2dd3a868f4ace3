"""A response shows its refusals and its throttling whichever code has sent the request."""

from tornado import gen

from kiel.cluster.topic_naming import offset_request
from kiel.runtime.log_once import WARN_AFTER_SECONDS
from tests.support.clients import consumer_of
from tests.support.error_codes import code_of
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedCluster


@gen.coroutine
def refused_requests(kafka, request):
    """Send `request` past the dispatch until its refusal has lasted. Return the requests that health() lists."""
    kafka.topics = {"t": {0: 1}}
    kafka.brokers[0].on("offset", Error(code_of("KAFKA_STORAGE_ERROR")))
    consumer = yield consumer_of(kafka)
    connection = yield consumer.cluster.connection(1)
    for _ in range(int(WARN_AFTER_SECONDS) + 2):
        yield [connection.send(request), gen.sleep(1)]
    refused = consumer.health().get("refused", [])
    yield consumer.close()
    return [each["request"] for each in refused]


@on_loop()
def test_direct_request_reports_its_refusal(logbook):
    request = offset_request(["t"])
    request.reports_refusals = True
    with ScriptedCluster(1) as kafka:
        assert (yield refused_requests(kafka, request)) == ["ListOffsets"]
    logbook.expect("has been refused for")


@on_loop()
def test_error_that_answers_a_probe_is_no_refusal():
    with ScriptedCluster(1) as kafka:
        assert (yield refused_requests(kafka, offset_request(["t"]))) == []


@on_loop()
def test_direct_request_reports_its_throttling():
    with ScriptedCluster(1) as kafka:
        consumer = yield consumer_of(kafka)
        connection = yield consumer.cluster.connection(1)
        kafka.brokers[0].throttle_ms = 500
        yield connection.send(offset_request(["t"]))
        assert consumer.metrics()["throttled_seconds"] == 0.5
        yield consumer.close()
