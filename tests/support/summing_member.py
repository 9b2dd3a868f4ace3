"""A member of a group that reads numbers and writes sums of them, by transactions, until SIGTERM comes.

    python -m tests.support.summing_member '{"name": ..., "log": path, "brokers": [...], "group": ..., "numbers": topic,
        "sums": topic, "place": its transactional id, or null, "options": {...}}'

With a "place" it has one producer, which takes Kafka 2.5; without one it has a producer for each partition. There may
be a "transaction_timeout_ms", too, and a moment when it "stops", once, by SIGSTOP and in a transaction: when it has
"produced" its sums, or "sent" the offsets as well.

sums.py says what the sums are. The log's lines are {"time", "member", "kind"} and more:

- "take": the "partitions" that it has from now on
- "stops": it has written "sums", and does nothing until SIGCONT comes
- "counted": "sums" of a transaction that is committed
- "told": an "error" after which it went on
- "anew": an "error" after which it began anew, with other clients
- "closed": it has left the group
"""

import asyncio
import json
import logging
import os
import signal
import sys

import kiel
from tests.support.group_member import Log
from tests.support.sums import sums_of

PAUSE_SECONDS = 0.1
# How long the application is at work in each transaction
WORKING_SECONDS = 0.01


class Member:
    """A subclass has ``_serve``: it counts until something is in its way that takes other clients."""

    def __init__(
        self, name, log, brokers, group, numbers, sums, place, options, stops=None, transaction_timeout_ms=60000
    ):
        self._log = Log(log, name)
        self._name = name
        self._brokers = brokers
        self._group = group
        self._place = place
        self._stops = stops
        self._timeout_ms = transaction_timeout_ms
        self._numbers = numbers
        self._sums = sums
        self._options = options
        self._producers = {}  # {partition: its own}
        self.stopping = False

    async def run(self):
        while not self.stopping:
            try:
                async with self._consumer() as consumer:
                    await self._serve(consumer)
            except kiel.KielError as error:
                self._log("anew", error=_text(error))
                await asyncio.sleep(PAUSE_SECONDS)
            finally:
                await self._close(list(self._producers))
        self._log("closed")

    def _consumer(self):
        return kiel.ManagedConsumer(
            self._brokers,
            self._group,
            [self._numbers],
            autocommit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            pre_rebalance_callback=self._before,
            post_rebalance_callback=self._after,
            **self._options,
        )

    async def _before(self, consumer, revoked):
        await self._close([partition for _, partition in revoked])

    async def _after(self, consumer, old, new):
        self._log("take", partitions=sorted(partition for _, partition in new))

    def _producer(self, transactional_id):
        return kiel.Producer(self._brokers, transactional_id=transactional_id, transaction_timeout_ms=self._timeout_ms)

    async def _close(self, partitions):
        closing = [self._producers.pop(partition).close() for partition in partitions if partition in self._producers]
        for error in await asyncio.gather(*closing, return_exceptions=True):
            if error is not None:
                self._log("told", error=_text(error))

    def _sums_of(self, batch):
        return [dict(each, by=self._name) for each in sums_of(batch)]

    async def _stop(self, moment, producer, sums):
        if self._stops == moment:
            # Cleared first: with a producer per partition, several transactions get here concurrently.
            self._stops = None
            await producer.flush()
            self._log("stops", sums=sums)
            os.kill(os.getpid(), signal.SIGSTOP)


class WithOneProducer(Member):
    async def _serve(self, consumer):
        while not self.stopping:
            try:
                async with self._producer(self._place) as producer:
                    while not self.stopping:
                        await self._count(consumer, producer)
            except kiel.FencedError as error:
                # Another producer takes its place, and the consumer stays.
                self._log("told", error=_text(error))

    async def _count(self, consumer, producer):
        try:
            async with producer.transaction(consumer) as transaction:
                sums = self._sums_of(await consumer.consume_records(self._numbers))
                for each in sums:
                    producer.produce(self._sums, each, partition=each["partition"])
                await asyncio.sleep(WORKING_SECONDS)
                if sums and self._stops:
                    await self._stop("produced", producer, sums)
                    await transaction.send_offsets(consumer)
                    await self._stop("sent", producer, sums)
        except kiel.FencedError:
            raise
        except kiel.KielError as error:
            self._log("told", error=_text(error))
            await asyncio.sleep(PAUSE_SECONDS)
        else:
            if sums:
                self._log("counted", sums=sums)


class WithAProducerForEachPartition(Member):
    """Before Kafka 2.5 nothing but its transactional id keeps who had a partition before from committing."""

    async def _serve(self, consumer):
        while not self.stopping:
            sums = self._sums_of(await consumer.consume_records(self._numbers))
            # Those of now: a partition that is lost and comes back has another one then.
            chosen = [(self._producers.get(each["partition"]), each) for each in sums]
            counting = [self._count(consumer, producer, each) for producer, each in chosen if producer is not None]
            for error in await asyncio.gather(*counting, return_exceptions=True):
                if error is not None:
                    raise error

    async def _after(self, consumer, old, new):
        await self._close([partition for _, partition in old - new])
        for topic, partition in sorted(new):
            if partition not in self._producers:
                self._producers[partition] = await self._connected("%s-%s-%d" % (self._group, topic, partition))
        await super()._after(consumer, old, new)

    async def _connected(self, transactional_id):
        """Who had it before is fenced by that, and its last transaction has come to its end: only then it is certain
        what the group has committed. So it takes another producer, too, where a partition was given up and comes back.
        """
        producer = self._producer(transactional_id)
        await producer.connect()
        return producer

    async def _count(self, consumer, producer, each):
        partition = each["partition"]
        try:
            async with producer.transaction() as transaction:
                producer.produce(self._sums, each, partition=partition)
                await asyncio.sleep(WORKING_SECONDS)
                await self._stop("produced", producer, [each])
                await transaction.send_offsets(consumer, {self._numbers: {partition: each["last"] + 1}})
                await self._stop("sent", producer, [each])
                await self._commit(transaction)
        except kiel.TransactionAbortedError as error:
            self._log("told", error=_text(error))
            if self._producers.get(partition) is producer:
                consumer.seek(self._numbers, partition, each["first"])
        else:
            self._log("counted", sums=[each])

    async def _commit(self, transaction):
        """Until it is known what has become of it: what is to be counted next depends on that."""
        while True:
            try:
                return await transaction.commit()
            except kiel.UncertainError as error:
                self._log("told", error=_text(error))


def _text(error):
    return "%s: %s" % (type(error).__name__, error)


async def main(settings):
    member = (WithOneProducer if settings["place"] else WithAProducerForEachPartition)(**settings)

    def stop():
        member.stopping = True

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop)
    await member.run()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s.%(msecs)03d %(name)s %(levelname)s %(message)s")
    asyncio.run(main(json.loads(sys.argv[1])))
