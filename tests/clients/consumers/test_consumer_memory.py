"""max_bytes and prefetch_bytes count decompressed bytes."""

import pytest

from kiel.protocol import records
from tests.consuming.fetching.test_delivery import delivery, gather
from tests.consuming.partitions.test_partition import at, fed, reader_at
from tests.support.batches import batch
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster
from tests.support.single_consumers import single_consumer
from tests.support.waiting import until

GZIP = 1
VALUE = b"x" * 10000


@pytest.mark.parametrize("magic", [0, 1, 2])
@on_loop()
def test_max_bytes_limits_the_decompressed_batch(magic):
    builder = records.builder(magic=magic, codec=GZIP)
    reader = reader_at(0)
    for _ in range(20):
        builder.append(1000, None, VALUE)
    fed(reader, at(0 if magic == 2 else 19, builder.build()))
    call = delivery(deserializer=bytes, max_bytes=45000)
    yield gather(call, reader)
    assert call.values == [VALUE] * 5


@pytest.mark.parametrize("pauses", [False, True])
@on_loop()
def test_partly_delivered_batches_stay_within_prefetch_bytes(pauses):
    with ScriptedCluster(1) as cluster:
        cluster.topics = {"t": dict.fromkeys(range(10), 1)}
        for partition in list(range(10)) * 3:
            cluster.append("t", partition, batch([VALUE] * 4, codec=GZIP))
        consumer = yield single_consumer(cluster, deserializer=bytes, max_bytes=50000, prefetch_bytes=150000)
        readers = list(consumer._fetcher.readers["t"].values())
        seen = []
        yield until(lambda: all(reader.buffer.size for reader in readers))
        while len(seen) < 120:
            (record,) = yield gathered(consumer, "t", 1, start=None, records=True, max_records=1)
            seen.append((record.partition, record.offset))
            assert 0 < sum(reader.open_bytes for reader in readers) <= 150000
            if pauses:
                consumer.pause("t", [record.partition])
                if len(consumer.paused("t")) == 10:
                    consumer.resume("t")
        assert len({partition for partition, _ in seen[:45]}) == 10, "a partition was starved"
        for partition in range(10):
            assert [offset for each, offset in seen if each == partition] == list(range(12))
        yield consumer.close()
