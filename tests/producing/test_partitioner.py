import os
import subprocess
import sys

import pytest
from hypothesis import given, strategies

from kiel import ConfigurationError, Producer
from kiel.producing import partitioner
from kiel.protocol.records import chosen, pure, to_bytes
from tests.producing.test_sender import connected, one_topic
from tests.support.loop import on_loop

# What org.apache.kafka.common.utils.Utils.murmur2 gives, as signed 32-bit numbers (from Kafka's UtilsTest).
JAVA = {
    b"21": -973932308,
    b"foobar": -790332482,
    b"a-little-bit-long-string": -985981536,
    b"a-little-bit-longer-string": -1486304829,
    b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8": -58897971,
    b"abc": 479470107,
}

# (key, number of partitions, partition)
PLACES = [(u"100:48069", 12, 9), (u"wu", 10, 0), (u"k0", 6, 5)]


@pytest.mark.parametrize("key, hashed", sorted(JAVA.items()))
def test_murmur2_is_that_of_java(key, hashed):
    assert chosen.murmur2(key) == hashed & 0xFFFFFFFF


@pytest.mark.parametrize(
    "kind", [lambda text: text, lambda text: text.encode(), lambda text: bytearray(text.encode())]
)
@pytest.mark.parametrize("key, count, partition", PLACES)
def test_a_key_goes_where_java_sends_it_whatever_type_it_has(key, count, partition, kind):
    assert partitioner.keyed(kind(key), list(range(count))) == partition


@pytest.mark.parametrize("seed", ["0", "1", "4711"])
@pytest.mark.real_time
def test_the_place_of_a_key_does_not_depend_on_the_hash_seed(seed):
    code = "from kiel.producing.partitioner import keyed; print([keyed(k, list(range(n))) for k, n in %r])" % (
        [(key, count) for key, count, _ in PLACES],
    )
    environment = dict(os.environ, PYTHONHASHSEED=seed)
    said = subprocess.check_output([sys.executable, "-c", code], env=environment)
    assert said.decode().strip() == repr([partition for _, _, partition in PLACES])


def test_text_beyond_ascii_is_hashed_as_its_utf_8():
    key = u"m\u00fcnchen"
    partitions = list(range(10000))
    assert partitioner.keyed(key, partitions) == partitioner.keyed(key.encode("utf-8"), partitions)


def test_an_empty_key_is_a_key():
    # murmur2(new byte[0]) in Java is 275646681.
    assert chosen.murmur2(b"") == 275646681
    assert partitioner.keyed(b"", list(range(7))) == 275646681 % 7


@given(strategies.binary(max_size=64), strategies.integers(min_value=1, max_value=64))
def test_any_key_has_a_place_that_is_one_of_the_partitions(key, count):
    """Invariant: a 32-bit hash, compiled or not, and always the same partition out of those that there are."""
    assert 0 <= chosen.murmur2(key) == pure.murmur2(key) < 1 << 32
    partitions = list(range(10, 10 + count))
    assert partitioner.keyed(key, partitions) in partitions
    assert partitioner.keyed(key, partitions) == partitioner.keyed(bytearray(key), partitions)


@pytest.mark.parametrize("value", [1, 1.5, ["a"], object()])
def test_a_key_of_another_type_is_refused(value):
    with pytest.raises(TypeError) as caught:
        to_bytes(value)
    assert type(value).__name__ in str(caught.value)


def test_what_becomes_bytes():
    assert to_bytes(None) is None
    for given_key in (u"key", b"key", bytearray(b"key"), memoryview(b"key")):
        assert to_bytes(given_key) == b"key"
        assert type(to_bytes(given_key)) is bytes


def test_crc32_is_unsigned():
    assert partitioner.keyed_by_crc32(b"123456789", list(range(1000))) == 0xCBF43926 % 1000


@pytest.mark.parametrize("key", [None, b""])
@on_loop()
def test_consistent_random_spreads_empty_keys(key):
    with one_topic(partitions=3) as cluster:
        producer = yield connected(cluster, partitioner="consistent_random", batch_size=1)
        sent = yield [producer.produce("t", b"x", key=key) for _ in range(30)]
        assert len({each.partition for each in sent}) > 1
        yield producer.close()


def test_unknown_partitioner_name_lists_choices():
    with pytest.raises(ConfigurationError, match="consistent_random"):
        Producer("127.0.0.1:9092", partitioner="crc")
