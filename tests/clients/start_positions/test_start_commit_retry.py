"""The commit of a "latest" start position does not wait for auto_commit_interval_ms, even after a failure."""

import kiel
from tests.clients.consumers.test_consumer_py3 import run


def test_rejected_start_commit_is_retried_before_the_commit_interval(cluster):
    async def main():
        cluster.produce_many("events", [1, 2])
        cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 2)
        settings = dict(auto_offset_reset="latest", auto_commit_interval_ms=3600000, retry_backoff_ms=5)
        async with kiel.ManagedConsumer(cluster.brokers, "readers", ["events"], **settings) as consumer:
            await consumer.wait_until_ready()
            await cluster.caught_up("readers", ["events"], timeout_ms=10000)

    run(main())
