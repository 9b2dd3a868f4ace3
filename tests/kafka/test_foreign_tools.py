"""Apache's console tools of each Kafka, and kiel: each reads what the other has written.

All codecs are in one topic, so that one start of Java reads them all. Brokers before 0.10 decompress what they get and
compress it anew: there it is the broker that has read what kiel wrote.
"""
import itertools
import time

import pytest
from tornado import gen

from kiel import Producer, compression
from tests.compression import codecs
from tests.support.clients import consumer_of
from tests.support.consoles import VERSIONS, batches, kafka_with_consoles
from tests.support.consuming import gathered
from tests.support.loop import on_loop

pytestmark = pytest.mark.slow

NOON = 1700000000000
# Larger than a block of any codec but zstd's.
LONG = b"".join(b"%d, " % number for number in range(15000))
TO_CONSOLE = [(key, value) for key in (None, b"", b"key") for value in (None, b"", b"value")] + [(b"long", LONG)]
# What can be told to the console producers of old: no null values, and a null key only before a value.
FROM_CONSOLE = [(None, b"value"), (b"", b""), (b"", b"value"), (b"key", b""), (b"key", b"value"), (b"long", LONG)]


@pytest.fixture(scope="module", params=VERSIONS)
def server(request, running_zookeeper):
    with kafka_with_consoles(request.param, running_zookeeper.address) as server:
        yield server


def codecs_of(server):
    """Those that both have."""
    return [name for name in server.codecs if name in ("none",) + codecs.NAMES]


def written(server, topic):
    """[(magic, name of the codec)] of a topic's batches on disk, those that are alike and side by side as one."""
    found = [(batch.magic, compression.name(batch.codec)) for batch in batches(server.segment(topic))]
    return [kind for kind, _ in itertools.groupby(found)]


@gen.coroutine
def check_console_consumers(server):
    """test_versions.py runs this on the brokers that it starts anyway."""
    headers = {"headers": [("color", b"blue"), ("size", None)]} if server.magic == 2 else {}
    expected = []
    for codec in codecs_of(server):
        producer = Producer(server.bootstrap, compression=codec, serializer=lambda value: value, linger_ms=50)
        yield producer.connect()
        yield [
            producer.produce("to-console", value, key=key, partition=0, timestamp=NOON + number, **headers)
            for number, (key, value) in enumerate(TO_CONSOLE)
        ]
        yield producer.close()
        for number, row in enumerate(TO_CONSOLE):
            line = [b"CreateTime:%d" % (NOON + number)] if server.magic else []
            line += [b"color:blue,size:null"] if server.number >= (2, 7) else []
            expected.append(line + [b"null" if each is None else each for each in row])
    assert written(server, "to-console") == [(server.magic, codec) for codec in codecs_of(server)]
    for consumer in server.consumers:
        assert server.read("to-console", len(expected), consumer) == expected


# tests/protocol/records/test_log_files.py reads stored output of the same producers on every run.
@pytest.mark.soak
@on_loop(timeout=90)
def test_kiel_reads_what_console_producers_write(server):
    before = int(time.time() * 1000)
    for codec in codecs_of(server):
        server.write("from-console", FROM_CONSOLE, codec)
    assert written(server, "from-console") == [(server.magic, codec) for codec in codecs_of(server)]
    expected = FROM_CONSOLE * len(codecs_of(server))
    consumer = yield consumer_of(server, deserializer=bytes)
    found = yield gathered(consumer, "from-console", len(expected), records=True)
    yield consumer.close()
    assert [(record.key, record.value) for record in found] == expected
    assert [record.offset for record in found] == list(range(len(expected)))
    if server.magic:
        assert all(before <= record.timestamp <= time.time() * 1000 for record in found)
