"""The floor: the same exchanges with bare IOStreams and ready-made bytes, which no client can be below.

It knows that there is one broker and one partition, and looks at nothing that it needn't.
"""

import asyncio
import struct
import time

from tornado import tcpclient

from benchmarks.clients import singly
from kiel.protocol import records
from kiel.protocol.conversation import Conversation
from kiel.protocol.fetch import FetchPartition, FetchRequest, FetchTopic
from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.list_offsets import LATEST, ListOffsetsPartition, ListOffsetsTopic, OffsetRequest
from kiel.protocol.produce import PartitionProduceData, ProduceRequest, TopicProduceData

READ_BYTES = 64 * 1024
PRODUCE_VERSION = 7
FETCH_VERSION = 4
HEARTBEAT_VERSION = 2
LIST_VERSION = 1
# So long a broker may wait for records, and so long is between two heartbeats: as kiel and aiokafka have it.
MOST_WAIT_MS = 500
HEARTBEAT_SECONDS = 3
OFFSET = struct.Struct(">q")
# What stands in a fetch where the offset goes
MARK = 0x0102030405060708


async def _stream(job):
    host, port = job.brokers.split(":")
    return await tcpclient.TCPClient().connect(host, int(port))


async def _ask(stream, frame):
    """The whole answer, which is taken to come in one piece."""
    stream.write(frame)
    return await stream.read_bytes(READ_BYTES, partial=True)


def _frame(request, version):
    return Conversation("floor").send(request, version)[1]


class Producer:
    """Sends ready-made batches, one after the other, as large as there are records that wait."""

    def __init__(self, stream, job):
        self._stream = stream
        self._job = job
        self._frames = {}
        self._waiting = []
        self._is_sending = False

    def produce(self, _):
        future = asyncio.get_running_loop().create_future()
        self._waiting.append(future)
        if not self._is_sending:
            self._is_sending = True
            asyncio.get_running_loop().call_soon(self._begin)
        return future

    def _begin(self):
        self._task = asyncio.ensure_future(self._send())

    async def _send(self):
        while self._waiting:
            sent = self._waiting
            self._waiting = []
            await _ask(self._stream, self._frames.get(len(sent)) or self._make(len(sent)))
            for future in sent:
                future.set_result(None)
        self._is_sending = False

    def _make(self, count):
        builder = records.builder(2)
        now = int(time.time() * 1000)
        for _ in range(count):
            builder.append(now, None, self._job.value.encode("ascii"), None)
        part = PartitionProduceData(index=0, records=builder.build())
        request = ProduceRequest(
            acks=-1, timeout_ms=10000, topic_data=[TopicProduceData(name=self._job.topics[0], partition_data=[part])]
        )
        frame = _frame(request, PRODUCE_VERSION)
        self._frames[count] = frame
        return frame


async def _producer(job):
    producer = Producer(await _stream(job), job)
    await producer.produce(None)
    return producer


class Consumer:
    """Fetches from the end on, and gives the number of records that came."""

    def __init__(self, stream, topic, end):
        part = FetchPartition(partition=0, fetch_offset=MARK, partition_max_bytes=READ_BYTES)
        request = FetchRequest(
            max_wait_ms=MOST_WAIT_MS, min_bytes=1, topics=[FetchTopic(topic=topic, partitions=[part])]
        )
        self._stream = stream
        self._end = end
        self._before, self._after = _frame(request, FETCH_VERSION).split(OFFSET.pack(MARK))
        # The high watermark: after the frame's length, the header, the throttle time, the topic's name and the error
        self._at = 4 + 4 + 4 + 4 + 2 + len(topic) + 4 + 4 + 2

    async def take(self):
        answer = await _ask(self._stream, self._before + OFFSET.pack(self._end) + self._after)
        before = self._end
        (self._end,) = OFFSET.unpack_from(answer, self._at)
        return self._end - before


async def _consumer(job):
    (topic,) = job.topics
    stream = await _stream(job)
    part = ListOffsetsPartition(partition_index=0, timestamp=LATEST)
    request = OffsetRequest(replica_id=-1, topics=[ListOffsetsTopic(name=topic, partitions=[part])])
    answer = await _ask(stream, _frame(request, LIST_VERSION))
    return Consumer(stream, topic, *OFFSET.unpack(answer[-8:]))


async def echo(job, meter):
    producer = await _producer(job)
    consumer = await _consumer(job)
    await singly.echo(meter, producer.produce, consumer.take)


async def quiet(job, meter):
    """The heartbeats are those of somebody whom the group doesn't know: the exchange is the same."""
    consumer = await _consumer(job)
    stream = await _stream(job)
    beat = _frame(HeartbeatRequest(group_id=job.group, generation_id=1, member_id="nobody"), HEARTBEAT_VERSION)

    async def keep_beating():
        while True:
            await _ask(stream, beat)
            await asyncio.sleep(HEARTBEAT_SECONDS)

    beating = asyncio.ensure_future(keep_beating())
    await singly.quiet(meter, consumer.take)
    beating.cancel()
