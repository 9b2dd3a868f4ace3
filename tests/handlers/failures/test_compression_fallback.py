"""process() writes uncompressed batches to a cluster that rejects compressed ones."""

import asyncio

import pytest

import kiel
from tests.support.clients import SCRIPTED
from tests.support.scripted import Error
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until

ATTRIBUTES = 22
CODEC_MASK = 7


@pytest.mark.parametrize("code, transactional_id", [(43, None), (76, "id")])
def test_output_is_resent_uncompressed_when_broker_rejects_compression(logbook, code, transactional_id):
    rejected = []
    event_kinds = []

    def reject_compressed(call):
        batches = [each.records.tobytes() for topic in call.body.topic_data for each in topic.partition_data]
        if any(batch[ATTRIBUTES] & CODEC_MASK for batch in batches):
            rejected.append(call)
            return Error(code)

    def handle(record):
        if record.value == 1:
            raise kiel.Reject("invalid " * 100)
        return transactional_id and kiel.Message("t", "output " * 100)

    async def scenario():
        with scripted_cluster() as cluster:
            cluster.topics["in"] = {0: 1}
            cluster.topics["dlq.g.in"] = {0: 1}
            cluster.put_messages("in", 0, [b"0", b"1", b"2"])
            cluster.brokers[0].on("produce", reject_compressed)
            consumer = kiel.ManagedConsumer(cluster.addresses, "g", ["in"], auto_offset_reset="earliest", **SCRIPTED)
            processing = consumer.process(
                handle, transactional_id=transactional_id, on_event=lambda event: event_kinds.append(event.kind)
            )
            await until(lambda: len(event_kinds) == 4)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert rejected and sorted(event_kinds) == ["dead_lettered", "done", "done", "failed"]
    logbook.expect("dead-letter topic: Reject")
    for text in "UNSUPPORTED", "abort":
        logbook.allow(text)
