"""A produce_many() call can be cancelled while it is failing."""

import asyncio
import itertools

import pytest

import kiel


def test_cancellation_just_before_the_failure_logs_no_exception(kiel_cluster, caplog, logbook):
    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers, buffer_bytes=1024) as producer:
            await producer.produce("orders", 0)
            for iterations in itertools.count():
                result = producer.produce_many("orders", ["small", "x" * 2000])
                for _ in range(iterations):
                    await asyncio.sleep(0)
                if not result.cancel():
                    with pytest.raises(kiel.RecordsLostError):
                        await producer.flush()
                    return iterations, result.exception()

    kiel_cluster.create_topic("orders")
    cancellations, error = asyncio.run(scenario())
    assert cancellations > 0
    assert isinstance(error, kiel.ProduceError)
    assert "Exception after Future was cancelled" not in caplog.text
    logbook.allow("exceeds buffer_bytes")
