"""Workers of this version and of one without the assignment tag resume from each other's commits."""

import json
import sys

import pytest

from kiel.coordination.offsets import commit_tags
from kiel.coordination.starts import group_start
from tests.support import cache, earlier_version, process

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# It produces `values`, and stops after the last. Under process(), the value `stuck` never finishes.
WORKER = """
import asyncio, json, sys
import kiel
try:
    from kiel.coordination.starts import group_start
except ImportError:  # the earlier version
    from kiel.coordination import group_start

async def main(brokers, uses_process, values, stuck):
    handled = []

    async def handle(record):
        if record.value == stuck:
            await asyncio.Event().wait()
        handled.append(record.value)

    async with kiel.Admin(brokers) as admin, kiel.Producer(brokers) as producer:
        async def stored():
            return (await admin.committed("g", metadata=True)).get("t", {}).get(0)

        inherited = await stored()
        async with kiel.ManagedConsumer(brokers, "g", partitions={"t": [0]}, rebalance_drain_ms=100) as worker:
            running = [worker.process(handle, concurrency=4, on_failure="skip")] if uses_process else []
            await worker.wait_until_ready()
            for value in values:
                await producer.produce("t", value, key=str(value))
            while values[-1] not in handled:
                if uses_process:
                    await asyncio.sleep(0.01)
                else:
                    handled += await worker.consume("t")
                    worker.acknowledge("t")
        await asyncio.gather(*running)
        start = group_start.read(inherited and inherited.metadata)
        print(json.dumps({"handled": sorted(handled), "start": start, "metadata": (await stored()).metadata}))

asyncio.run(main(*json.loads(sys.argv[1])))
"""


@pytest.mark.parametrize("uses_process", [False, True])
def test_rollback_and_upgrade_keep_progress_and_group_start(kiel_cluster, tmp_path, uses_process):
    def run(root, values, stuck=None):
        arguments = json.dumps([kiel_cluster.brokers, uses_process, values, stuck])
        return json.loads(process.run([sys.executable, "-c", WORKER, arguments], cwd=root))

    earlier = earlier_version.export(str(tmp_path), earlier_version.WITHOUT_ASSIGNMENT_TAG)
    kiel_cluster.create_topic("t", 1)
    first = run(cache.ROOT, [0, 1, 2], stuck=1)
    rolled_back = run(earlier, [3, 4], stuck=3)
    upgraded = run(cache.ROOT, [5])
    runs = first, rolled_back, upgraded
    assert [commit_tags.is_from_worker(each["metadata"]) for each in runs] == [True, False, True]
    expected = [[0, 2], [1, 4], [3, 5]] if uses_process else [[0, 1, 2], [3, 4], [5]]
    assert [each["handled"] for each in runs] == expected
    assert rolled_back["start"] == upgraded["start"] == list(group_start.read(first["metadata"]))
