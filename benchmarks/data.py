"""The topics that are read: filled once with repeating batches, and left as they are."""
import collections
import itertools
import json
import os
import random
import struct

from tornado import gen

from benchmarks import orders
from kiel import compression
from kiel.clients.internal.lookup import OffsetLookup
from kiel.exc import KielError
from kiel.protocol import records
from kiel.protocol.errors import lookup
from kiel.protocol.list_offsets import LATEST
from kiel.protocol.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.support import batches

TIMEOUT_MS = 30000
# Requests that are on their way together, and about how many bytes one may have.
AT_ONCE, REQUEST_BYTES = 8, 10 * 1024 * 1024
PRODUCER_ID = 10**9
WORDS = "delayed cancelled boarding departed arrived diverted landed gate runway weather crew fuel".split()


def values(count, size):
    """So many different values, JSON objects of exactly `size` bytes."""
    chance = random.Random(7)
    return [_value(chance, number, size) for number in range(count)]


def _value(chance, number, size):
    flight = {"id": 1000000 + number, "from": chance.choice(("EWR", "JFK", "LGA")), "delay": chance.randrange(-20, 200)}
    text = ""
    while len(text) < size:
        text += chance.choice(WORDS) + " "
    spare = size - len(json.dumps(dict(flight, note="")))
    return json.dumps(dict(flight, note=text[:spare])).encode("ascii")


def keys(count, different):
    """So many keys, drawn from `different` ones by Zipf's law: the second comes half as often as the first, ..."""
    weights = [1.0 / rank for rank in range(1, different + 1)]
    return [b"%d" % rank for rank in random.Random(7).choices(range(1, different + 1), weights, k=count)]


def in_order(data, handler_ms):
    """Records a second that handlers of so many ms can have where those of a key and partition come one by one."""
    ((_, most),) = collections.Counter(keys(data.batch, data.keys)).most_common(1)
    return 1000 / handler_ms * data.partitions * data.batch / most


def batch(data, first=0):
    """A record batch for `data` (kiel's own bytes: a broker checks each of them)."""
    builder = records.builder(2, compression.number(data.codec))
    if data.orders:
        chosen = orders.orders(data.batch, first)
        content = [(key, json.dumps(value, separators=(",", ":")).encode()) for key, value in chosen]
    else:
        content = zip(keys(data.batch, data.keys) if data.keys else [None] * data.batch, values(data.batch, data.size))
    for number, (key, value) in enumerate(content):
        builder.append(1700000000000 + number, key, value, orders.HEADERS if data.orders else None)
    if data.markers:
        return builder.build(producer_id=PRODUCER_ID, producer_epoch=0, base_sequence=0, transactional=True)
    return builder.build()


def preload(log_directory, topic, data):
    """Write a topic's log segments before it is created. The broker then validates and indexes them.

    Producing these small batches would take one request each, and a marker takes a whole transaction.
    """
    # Orders cycle through all customers, because process() handles the records of one key sequentially.
    firsts = range(0, orders.CUSTOMERS, data.batch) if data.orders else [0]
    markers = [(data.batch, _commit_marker())] if data.markers else []
    # A batch starts with its offset, length and leader epoch, which the checksum does not cover.
    cycle = [
        [(delta, whole[8:12] + bytes(4) + whole[16:]) for delta, whole in [(0, batch(data, first))] + markers]
        for first in firsts
    ]
    step = data.batch + data.markers
    for partition in range(data.partitions):
        directory = os.path.join(log_directory, "%s-%d" % (topic, partition))
        os.mkdir(directory)
        with open(os.path.join(directory, "%020d.log" % 0), "wb") as segment:
            for offset, tails in zip(range(0, step * data.batches, step), itertools.cycle(cycle)):
                segment.writelines(struct.pack(">q", offset + delta) + tail for delta, tail in tails)


def _commit_marker():
    builder = records.builder(2, compression.NONE)
    builder.append(1700000000000, struct.pack(">hh", 0, batches.COMMIT), struct.pack(">hi", 0, 0), None)
    marker = builder.build(producer_id=PRODUCER_ID, producer_epoch=0, base_sequence=0, transactional=True)
    return batches.changed(marker, attributes=batches.TRANSACTIONAL | batches.CONTROL)


class Filler(OffsetLookup):
    """Sends the same batch again and again."""

    def handle_produce_response(self, response):
        for partition in response.responses[0].partition_responses:
            if partition.error_code:
                raise KielError("a topic can't be filled: %s" % lookup(partition.error_code).name)

    async def fill(self, topic, partitions, batch, times):
        """Append `batch` so many times to each partition. All have to be on one broker."""
        # A broker syncs files for each partition that it begins to lead, and what is written meanwhile holds that up.
        await self._find_offsets({(topic, partition): LATEST for partition in range(partitions)})
        leader = self.cluster.leader(topic, 0)
        share = max(1, REQUEST_BYTES // len(batch))
        shares = [range(partitions)[first:first + share] for first in range(0, partitions, share)] * times
        while shares:
            await gen.multi([self._append(leader, topic, each, batch) for each in shares[:AT_ONCE]])
            del shares[:AT_ONCE]

    async def _append(self, leader, topic, partitions, batch):
        parts = [PartitionProduceData(index=each, records=batch) for each in partitions]
        topic_data = [TopicProduceData(name=topic, partition_data=parts)]
        request = ProduceRequest(acks=1, timeout_ms=TIMEOUT_MS, topic_data=topic_data)
        result = (await self.send({leader: request}))[leader]
        if isinstance(result, KielError):
            raise result


async def fill(brokers, topics, data):
    """Fill `topics`, which are there, with `data` (benchmarks/scenarios.py), or wait until it is loaded."""
    filler = Filler(brokers)
    await filler.connect()
    whole = batch(data)
    for topic in topics:
        await filler.fill(topic, data.partitions, whole, 0 if data.is_preloaded else data.batches)
    await filler.close()
