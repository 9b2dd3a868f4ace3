"""The floor: a lower bound for any client, which sends pre-encoded requests over bare IOStreams.

It assumes one broker and one partition, and decodes only the response fields that it needs.
"""

import asyncio
import struct
import time

from tornado import tcpclient

from benchmarks.clients import single_records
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
# The maximum fetch wait and the heartbeat interval match kiel's and aiokafka's.
MAX_WAIT_MS = 500
HEARTBEAT_SECONDS = 3
OFFSET = struct.Struct(">q")
# Marks the position of the offset in an encoded Fetch request.
OFFSET_PLACEHOLDER = 0x0102030405060708


async def _stream(job):
    host, port = job.brokers.split(":")
    return await tcpclient.TCPClient().connect(host, int(port))


async def _round_trip(stream, frame):
    """Send a request and return its response, which is assumed to arrive in one read."""
    stream.write(frame)
    return await stream.read_bytes(READ_BYTES, partial=True)


def _frame(request, version):
    return Conversation("floor").send(request, version)[1]


class Producer:
    """Sends pre-encoded batches, one request at a time. Each batch covers all waiting records."""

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
            await _round_trip(self._stream, self._frames.get(len(sent)) or self._encode(len(sent)))
            for future in sent:
                future.set_result(None)
        self._is_sending = False

    def _encode(self, count):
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
    """Fetches from the end of the log. ``poll()`` returns the number of new records."""

    def __init__(self, stream, topic, end):
        part = FetchPartition(partition=0, fetch_offset=OFFSET_PLACEHOLDER, partition_max_bytes=READ_BYTES)
        request = FetchRequest(
            max_wait_ms=MAX_WAIT_MS, min_bytes=1, topics=[FetchTopic(topic=topic, partitions=[part])]
        )
        self._stream = stream
        self._end = end
        self._prefix, self._suffix = _frame(request, FETCH_VERSION).split(OFFSET.pack(OFFSET_PLACEHOLDER))
        # The high watermark follows the frame length, header, throttle time, topic name and error code.
        self._watermark_position = 4 + 4 + 4 + 4 + 2 + len(topic) + 4 + 4 + 2

    async def poll(self):
        response = await _round_trip(self._stream, self._prefix + OFFSET.pack(self._end) + self._suffix)
        before = self._end
        (self._end,) = OFFSET.unpack_from(response, self._watermark_position)
        return self._end - before


async def _consumer(job):
    (topic,) = job.topics
    stream = await _stream(job)
    part = ListOffsetsPartition(partition_index=0, timestamp=LATEST)
    request = OffsetRequest(replica_id=-1, topics=[ListOffsetsTopic(name=topic, partitions=[part])])
    response = await _round_trip(stream, _frame(request, LIST_VERSION))
    return Consumer(stream, topic, *OFFSET.unpack(response[-8:]))


async def echo(job, meter):
    producer = await _producer(job)
    consumer = await _consumer(job)
    await single_records.echo(meter, producer.produce, consumer.poll)


async def quiet(job, meter):
    """Poll an idle topic. The heartbeats use an unknown member id, which costs the same round trip."""
    consumer = await _consumer(job)
    stream = await _stream(job)
    heartbeat = _frame(HeartbeatRequest(group_id=job.group, generation_id=1, member_id="nobody"), HEARTBEAT_VERSION)

    async def send_heartbeats():
        while True:
            await _round_trip(stream, heartbeat)
            await asyncio.sleep(HEARTBEAT_SECONDS)

    heartbeat_task = asyncio.ensure_future(send_heartbeats())
    await single_records.quiet(meter, consumer.poll)
    heartbeat_task.cancel()
