"""The broker process: an embedded cluster that runs only when the client passes it the turn."""

import asyncio
import os
import random
import sys
from typing import Any

from benchmarks import orders
from benchmarks.instructions import lockstep


async def serve(appends: asyncio.Queue[int]) -> None:
    # These import kiel, so the virtual clock must already be installed.
    from benchmarks.instructions import workloads
    from kiel import Producer
    from kiel.testing.embedded import EmbeddedCluster

    cluster: Any = EmbeddedCluster(threaded=False)
    cluster.create_topic(workloads.TOPIC, partitions=workloads.PARTITIONS)
    print(cluster.bootstrap, end="", flush=True)
    async with workloads.new_producer(cluster.bootstrap) as compressing, Producer(cluster.bootstrap) as plain:
        first = 0
        while True:
            count = await appends.get()
            # Compression gains nothing on a single record.
            producer = plain if count == 1 else compressing
            await workloads.send_bursts(producer, orders.orders(count, first))
            first += count


def main() -> None:
    def pass_turn() -> None:
        os.write(sys.stdout.fileno(), b"\n")
        line = sys.stdin.readline()
        if not line:
            sys.exit()
        microseconds, append = map(int, line.split())
        lockstep.CLOCK.now = max(lockstep.CLOCK.now, microseconds / 1e6)
        if append:
            appends.put_nowait(append)

    lockstep.CLOCK.install()
    random.seed(0)
    loop = lockstep.new_event_loop(pass_turn, skips_time=False)
    appends: asyncio.Queue[int] = asyncio.Queue()
    loop.run_until_complete(serve(appends))


if __name__ == "__main__":
    main()
