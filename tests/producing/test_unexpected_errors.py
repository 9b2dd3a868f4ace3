"""After an arbitrary error from any outside call, each record is either in the log once or reported as failed."""

import zlib

import pytest
from tornado import gen

from kiel import ProduceError, compression
from kiel.protocol import records
from kiel.protocol.conversation import Conversation
from kiel.protocol.records import building, chosen, crc32c, message_set
from kiel.serde.interface import Deferred, Serde
from kiel.testing.state.errors import codes
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_2_0, Error, Late
from tests.support.transaction_helpers import close_and_check, connected_producer, scripted_cluster
from tests.support.waiting import failure

VALUES = [b"%d" % number for number in range(6)]


class Fault:
    """Makes a function raise `error` once."""

    def __init__(self, error, monkeypatch):
        self.error = error
        self.has_raised = False
        self._monkeypatch = monkeypatch

    def wrap(self, function, skip=0):
        """Return `function`, except that it raises after `skip` calls."""
        calls = []

        def call(*args, **kwargs):
            calls.append(None)
            if len(calls) == skip + 1:
                self.has_raised = True
                raise self.error
            return function(*args, **kwargs)

        return call

    def patch(self, owner, name, skip=0):
        self._monkeypatch.setattr(owner, name, self.wrap(getattr(owner, name), skip))

    def patch_crc32(self, module, skip):
        """Patch only the module's own view of zlib, because the broker runs in this process."""
        view = type("zlib", (), {"crc32": staticmethod(self.wrap(zlib.crc32, skip))})
        self._monkeypatch.setattr(module, "zlib", view)


@pytest.fixture(params=[AttributeError, MemoryError])
def fault(request, monkeypatch, logbook):
    fault = Fault(request.param("planted"), monkeypatch)
    yield fault
    assert fault.has_raised
    logbook.expect("planted")


def plain_producer(cluster, **options):
    return connected_producer(cluster, transactional_id=None, delivery_timeout_ms=5000, **options)


@gen.coroutine
def check(cluster, producer, failures, values=VALUES, sent=None):
    """Check that so many records fail and the others are written, and that the producer still works."""
    sent = sent or [producer.produce("t", value) for value in values]
    if failures:
        assert (yield failure(producer.flush())).count == failures
    else:
        yield producer.flush()
    assert all(each.done() for each in sent)
    written = [value for value, each in zip(values, sent) if each.exception() is None]
    assert len(values) - len(written) == failures
    yield producer.produce("t", b"7")
    assert [value for value in values_in(cluster.log("t", 0)) if value] == written + [b"7"]
    assert producer.metrics()["buffered_bytes"] == 0
    yield close_and_check(producer, cluster)


@pytest.mark.parametrize("setting", ["serializer", "key_maker", "key_serializer", "partitioner"])
@on_loop()
def test_callback(fault, setting):
    options = dict(serializer=bytes, key_maker=bytes, key_serializer=bytes, partitioner=lambda key, partitions: 0)
    options[setting] = fault.wrap(options[setting], skip=2)
    with scripted_cluster() as cluster:
        yield check(cluster, (yield plain_producer(cluster, **options)), failures=1)


@on_loop()
def test_json_library(fault):
    class Message(dict):
        items = keys = iteritems = fault.wrap(dict.items)

    with scripted_cluster() as cluster:
        producer = yield plain_producer(cluster, serializer=None)
        sent = [producer.produce("t", each) for each in (0, Message(a=1), 2)]
        producer.serializer = bytes
        yield check(cluster, producer, 1, VALUES[:3], sent)


@on_loop()
def test_encoding_after_a_schema_lookup(fault):
    encode = fault.wrap(bytes, skip=2)

    class Deferring(Serde):
        def encode(self, message, *args, **kwargs):
            return Deferred(1, lambda: encode(message))

    with scripted_cluster() as cluster:
        yield check(cluster, (yield plain_producer(cluster, serializer=Deferring())), failures=1)


@on_loop()
def test_topic_lookup(fault):
    with scripted_cluster() as cluster:
        producer = yield plain_producer(cluster)
        fault.patch(producer.cluster, "topic")
        yield check(cluster, producer, 1, VALUES[:1])


@pytest.mark.parametrize("versions, size", [(KAFKA_2_0, 1), (KAFKA_2_0, compression.SMALL_BYTES), (KAFKA_0_10, 1)])
@on_loop()
def test_codec(fault, versions, size):
    with scripted_cluster(versions=versions) as cluster:
        producer = yield plain_producer(cluster, compression="gzip")
        fault.patch(zlib, "compressobj")
        yield check(cluster, producer, 0, [value * size for value in VALUES])


@pytest.mark.parametrize(
    "owner, name, failures",
    [(records.BatchBuilder, "like", 1), (records.BatchBuilder, "append", 1), (crc32c, "crc32c", 0)],
)
@on_loop()
def test_building_a_batch(fault, owner, name, failures):
    with scripted_cluster() as cluster:
        producer = yield plain_producer(cluster)
        fault.patch(owner, name)
        yield check(cluster, producer, failures)


@pytest.mark.parametrize("call", ["encode", "write", "decode"])
@on_loop(timeout=60)
def test_connection(fault, logbook, call):
    with scripted_cluster() as cluster:
        producer = yield plain_producer(cluster)
        yield producer.produce("t", b"")
        if call == "encode":
            fault.patch(Conversation, "send")
        elif call == "write":
            fault.patch(producer.cluster.connected(1)._stream, "_write_socket")
        else:
            fault.patch(Conversation, "receive_in_steps")
        yield check(cluster, producer, failures=0)
    logbook.allow("the connection is closed")


@pytest.mark.parametrize("skip", [0, 3])
@on_loop()
def test_checksum_in_produce_many(fault, skip):
    with scripted_cluster(versions=KAFKA_0_10) as cluster:
        producer = yield plain_producer(cluster)
        yield producer.produce("t", b"")
        fault.patch_crc32(building, skip)
        with pytest.raises(ProduceError) as raised:
            yield producer.produce_many("t", VALUES)
        error = raised.value
        assert error.cause is fault.error and (error.acknowledged, error.failed) == (skip, len(VALUES) - skip)
        assert (yield producer.produce("t", b"next")).offset == 1 + skip
        assert values_in(cluster.log("t", 0))[1:-1] == VALUES[:skip]
        assert producer.metrics()["buffered_bytes"] == 0
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("module", [building, message_set])
@on_loop(timeout=60)
def test_checksum_during_a_merge(fault, module):
    with scripted_cluster(versions=KAFKA_0_10) as cluster:
        broker = cluster.brokers[0]
        producer = yield plain_producer(cluster)
        broker.on("produce", [lambda call: Late(3, broker.usual(call))])
        sent = []
        for values in VALUES[:1], VALUES[1:2], VALUES[2:]:
            sent += [producer.produce("t", value) for value in values]
            yield gen.sleep(0.6)
        fault.patch_crc32(module, skip=2)
        yield check(cluster, producer, 0, sent=sent)


@pytest.mark.parametrize("code, times", [(codes.MESSAGE_TOO_LARGE, 1), (codes.CORRUPT_MESSAGE, 2)])
@on_loop()
def test_decoding_a_rejected_batch(fault, code, times):
    with scripted_cluster(versions=KAFKA_2_0) as cluster:
        producer = yield plain_producer(cluster)
        cluster.brokers[0].on("produce", [Error(code)] * times)
        fault.patch(chosen, "decode")
        yield check(cluster, producer, failures=0)
