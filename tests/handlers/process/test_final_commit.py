"""When process() ends, it commits the records that have finished."""

import asyncio

from tests.support.clients import GROUP, member_of
from tests.support.group_scripts import append
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until


def test_cancellation_commits_retries_before_the_source_has_started():
    """An idle source partition starts only when its first long poll ends."""
    replays = "retry.%s.t.0s" % GROUP
    handled = []

    async def scenario():
        with scripted_cluster() as cluster:
            cluster.topics[replays] = {0: 1}
            append(cluster, 0, 1, topic=replays)
            offsets = cluster.group(GROUP).offsets
            offsets["t", 0] = 0, "committed by an earlier member"
            consumer = await member_of(cluster, max_wait_time=20000, auto_commit_interval_ms=20000)
            processing = consumer.process(handled.append)
            await until(lambda: handled)
            processing.cancel()
            await asyncio.wait([processing])
            assert offsets[replays, 0][0] == 1
            await consumer.close()

    asyncio.run(scenario())
