"""A transaction omits the start tag if the brokers' offset.metadata.max.bytes leaves no space for it."""

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize("uses_process", [False, True])
@async_test
async def test_first_transaction_commits_without_the_tag(uses_process):
    with EmbeddedCluster(configs={"offset.metadata.max.bytes": 30}) as cluster:
        cluster.create_topic("t")
        member = kiel.ManagedConsumer(cluster.brokers, "g", ["t"], autocommit=False)
        member.name = "worker"
        processing = member.process(lambda record: None, transactional_id="p") if uses_process else None
        async with member, kiel.Producer(cluster.brokers, transactional_id="t") as producer:
            await member.wait_until_ready()
            cluster.produce("t", 1)
            if not uses_process:
                async with producer.transaction(member):
                    await until(lambda: member.consume("t"))
            await cluster.caught_up("g", ["t"])
            assert await member.committed("t") == {0: 1}
        if uses_process:
            await processing
