"""No record is skipped while a consumer looks up its start position."""

import datetime

import kiel
from tests.clients.consumers.test_consumer_py3 import run


def test_record_written_after_an_empty_timestamp_lookup_is_delivered(cluster):
    class Consumer(kiel.SingleConsumer):
        def determine_offsets(self, topic, start=None):
            """Leave every partition to its default position."""

        def handle_offset_response(self, response):
            found = super().handle_offset_response(response)
            if found["events", 0].offset < 0:
                cluster.produce_many("events", [1])
            return found

    async def main():
        async with Consumer(cluster.brokers, max_wait_time=20) as consumer:
            start = datetime.datetime.now(datetime.UTC)
            values = []
            while not consumer.offsets["events"].get(0):
                values += await consumer.consume("events", start=start)
            assert values == [1]

    run(main())
