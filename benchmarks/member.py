"""One member process of the consumer group that benchmarks/members.py measures.

It prints a JSON line with the assigned ("took") and revoked ("gave") partitions after each rebalance. On stdin, "held"
requests the maximum event-loop lag and "look" triggers a metadata refresh. The process exits when stdin closes.
"""

import asyncio
import gc
import json
import os
import selectors
import sys
import threading
import time
from collections.abc import Collection
from typing import Any

from tornado import ioloop

import kiel
from kiel.type_aliases import TP

TIMEOUT_SECONDS = 300


class LagSelector(selectors.DefaultSelector):
    """``max_lag`` is the longest time between two ``select()`` calls, in CPU time of the event loop's thread."""

    def __init__(self) -> None:
        super().__init__()
        self.max_lag = 0.0
        self._began = time.thread_time()

    def select(self, timeout: Any = None) -> Any:
        self.max_lag = max(self.max_lag, time.thread_time() - self._began)
        ready = super().select(timeout)
        self._began = time.thread_time()
        return ready


def emit(**fields: Any) -> None:
    print(json.dumps(dict(fields, time=time.time())), flush=True)


def on_rebalance(consumer: object, old: Collection[TP], new: Collection[TP]) -> None:
    emit(took=sorted(set(new) - set(old)), gave=sorted(set(old) - set(new)))


async def run(settings: dict[str, Any], selector: LagSelector) -> None:
    consumer = kiel.GroupedConsumer(
        settings["brokers"],
        "members",
        settings["zookeeper"],
        deserializer=bytes,
        api_timeout_ms=TIMEOUT_SECONDS * 1000,
        partition_allocator=getattr(kiel, settings["allocator"]),
        post_rebalance_callback=on_rebalance,
    )
    loop = ioloop.IOLoop.current()

    def report_lag() -> None:
        emit(held=selector.max_lag)
        # As docs/performance.rst advises.
        gc.collect()
        gc.freeze()
        selector.max_lag = 0.0

    async def shut_down() -> None:
        await consumer.close()
        os._exit(0)

    def read_commands() -> None:
        for line in sys.stdin:
            loop.add_callback({"held\n": report_lag, "look\n": consumer.cluster.refresh}[line])
        loop.add_callback(shut_down)

    threading.Thread(target=read_commands, daemon=True).start()
    emit(joins=True)
    await consumer.connect()
    try:
        while True:
            await consumer.consume_records()
    except kiel.ClosedError:
        await asyncio.sleep(TIMEOUT_SECONDS)


if __name__ == "__main__":
    lag_selector = LagSelector()
    asyncio.set_event_loop(asyncio.SelectorEventLoop(lag_selector))
    ioloop.IOLoop.current().run_sync(lambda: run(json.loads(sys.argv[1]), lag_selector))
