"""A member of the group that benchmarks/members.py measures, as a process of its own.

It prints lines of JSON: what it took and gave whenever that changes. "held" on stdin asks for how long its loop was
held, "look" has it look for new topics, and the end of stdin ends it.
"""

import asyncio
import gc
import json
import os
import selectors
import sys
import threading
import time
from typing import Any, Dict

from tornado import ioloop

import kiel

MOST_SECONDS = 300


class Selector(selectors.DefaultSelector):
    """``held`` is the longest time for which the loop didn't come back to it, in the processor's time of its thread."""

    def __init__(self) -> None:
        super().__init__()
        self.held = 0.0
        self._began = time.thread_time()

    def select(self, timeout: Any = None) -> Any:
        self.held = max(self.held, time.thread_time() - self._began)
        ready = super().select(timeout)
        self._began = time.thread_time()
        return ready


def tell(**told: Any) -> None:
    print(json.dumps(dict(told, time=time.time())), flush=True)


def note(consumer: Any, old: Any, new: Any) -> None:
    tell(took=sorted(set(new) - set(old)), gave=sorted(set(old) - set(new)))


async def run(settings: Dict[str, Any], selector: Selector) -> None:
    consumer = kiel.GroupedConsumer(
        settings["brokers"],
        "members",
        settings["zookeeper"],
        deserializer=bytes,
        api_timeout_ms=MOST_SECONDS * 1000,
        partition_allocator=getattr(kiel, settings["allocator"]),
        post_rebalance_callback=note,
    )
    loop = ioloop.IOLoop.current()

    def tell_held() -> None:
        tell(held=selector.held)
        # As docs/performance.rst advises.
        gc.collect()
        gc.freeze()
        selector.held = 0.0

    async def end() -> None:
        await consumer.close()
        os._exit(0)

    def listen() -> None:
        for line in sys.stdin:
            loop.add_callback({"held\n": tell_held, "look\n": consumer.cluster.refresh}[line])
        loop.add_callback(end)

    threading.Thread(target=listen, daemon=True).start()
    tell(joins=True)
    await consumer.connect()
    try:
        while True:
            await consumer.consume_records()
    except kiel.ClosedError:
        await asyncio.sleep(MOST_SECONDS)


if __name__ == "__main__":
    watched = Selector()
    asyncio.set_event_loop(asyncio.SelectorEventLoop(watched))
    ioloop.IOLoop.current().run_sync(lambda: run(json.loads(sys.argv[1]), watched))
