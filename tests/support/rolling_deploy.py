"""Replaces the members of a consumer group one at a time while records keep arriving."""

import asyncio
import contextlib
import time

import kiel
from tests.support.waiting import until

PARTITIONS = 20
HEARTBEAT_MS = 3000
# Every partition gets a record at this interval, so a longer delay means that it had no active owner.
STEP_SECONDS = 0.02


class RollingDeploy:
    """``sent`` has the time at which each record was produced, and ``handled`` is [(record's index, delay)]."""

    def __init__(self, brokers, topic, assignor):
        self._brokers = brokers
        self._topic = topic
        self._assignor = assignor
        self._members = []
        self.sent = []
        self.handled = []

    async def run(self, members, replacements, quiet_seconds=0):
        """Return the longest delay of a record during each replacement, in seconds."""
        stalls = []
        async with kiel.Producer(self._brokers) as producer:
            producing = asyncio.ensure_future(self._produce(producer))
            try:
                await asyncio.gather(*[self._start_member() for _ in range(members)])
                await self._settle()
                await asyncio.sleep(quiet_seconds)
                for _ in range(replacements):
                    first = len(self.handled)
                    for step in self._stop_member, self._settle, self._start_member, self._settle:
                        await step()
                    stalls.append(max(delay for _, delay in self.handled[first:]))
                producing.cancel()
                await self._settle()
            finally:
                producing.cancel()
                await asyncio.gather(*[self._stop_member() for _ in self._members])
        return stalls

    async def _produce(self, producer):
        while True:
            for partition in range(PARTITIONS):
                producer.produce(self._topic, len(self.sent), partition=partition)
                self.sent.append(time.monotonic())
            await asyncio.sleep(STEP_SECONDS)

    async def _start_member(self):
        consumer = kiel.ManagedConsumer(
            self._brokers,
            self._topic,
            [self._topic],
            auto_offset_reset="earliest",
            membership_protocol=self._assignor,
            heartbeat_interval_ms=HEARTBEAT_MS,
        )
        await consumer.connect()
        self._members.append((consumer, asyncio.ensure_future(self._consume(consumer))))

    async def _consume(self, consumer):
        with contextlib.suppress(kiel.ClosedError):
            while True:
                batch = await consumer.consume(self._topic)
                self.handled += [(index, time.monotonic() - self.sent[index]) for index in batch]

    async def _stop_member(self):
        consumer, consuming = self._members.pop(0)
        await consumer.close(acknowledge=True)
        await consuming

    def _is_assigned(self):
        counts = [len(consumer.allocation.get(self._topic, ())) for consumer, _ in self._members]
        return all(counts) and sum(counts) == PARTITIONS

    async def _settle(self):
        """Wait until every member has an assignment, and the latest record of every partition is handled."""
        await until(self._is_assigned, 60)
        latest = set(range(len(self.sent))[-PARTITIONS:])
        await until(lambda: not latest.difference(index for index, _ in self.handled), 60)
