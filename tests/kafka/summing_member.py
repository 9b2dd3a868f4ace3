"""A group member that consumes numbers and produces their sums in transactions, until it receives SIGTERM.

    python -m tests.kafka.summing_member '{"name": ..., "log": path, "brokers": [...], "group": ..., "numbers": topic,
        "sums": topic, "place": its transactional id, or null, "options": {...}}'

With a transactional id, the member uses one producer, which requires Kafka 2.5. Without one, it uses one producer per
partition. The setting "transaction_timeout_ms" is optional. So is "stops", which makes the member pause itself once
with SIGSTOP inside a transaction: after it has "produced" its sums, or after it has also "sent" the offsets.

sums.py defines the sums. Each log line has "time", "member" and one of these values of "kind":

- "take": the member is now assigned "partitions"
- "stops": it has produced "sums", and is paused until SIGCONT
- "counted": it has committed a transaction with "sums"
- "told": it caught "error" and continued
- "anew": it caught "error" and restarted with new clients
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

BACKOFF_SECONDS = 0.1
# The simulated processing time in each transaction
PROCESSING_SECONDS = 0.01


class SummingMember:
    """Subclasses implement ``_consume_loop``, which runs transactions until an error requires new clients."""

    def __init__(
        self, name, log, brokers, group, numbers, sums, place, options, stops=None, transaction_timeout_ms=60000
    ):
        self._log = Log(log, name)
        self._name = name
        self._brokers = brokers
        self._group = group
        self._transactional_id = place
        self._pause_point = stops
        self._timeout_ms = transaction_timeout_ms
        self._input_topic = numbers
        self._output_topic = sums
        self._options = options
        self._producers = {}  # {partition: producer}
        self.stopping = False

    async def run(self):
        while not self.stopping:
            try:
                async with self._consumer() as consumer:
                    await self._consume_loop(consumer)
            except kiel.KielError as error:
                self._log("anew", error=_format_error(error))
                await asyncio.sleep(BACKOFF_SECONDS)
            finally:
                await self._close_producers(list(self._producers))
        self._log("closed")

    def _consumer(self):
        return kiel.ManagedConsumer(
            self._brokers,
            self._group,
            [self._input_topic],
            autocommit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            pre_rebalance_callback=self._on_revoked,
            post_rebalance_callback=self._on_assigned,
            **self._options,
        )

    async def _on_revoked(self, consumer, revoked):
        await self._close_producers([partition for _, partition in revoked])

    async def _on_assigned(self, consumer, old, new):
        self._log("take", partitions=sorted(partition for _, partition in new))

    def _producer(self, transactional_id):
        return kiel.Producer(self._brokers, transactional_id=transactional_id, transaction_timeout_ms=self._timeout_ms)

    async def _close_producers(self, partitions):
        closing = [self._producers.pop(partition).close() for partition in partitions if partition in self._producers]
        for error in await asyncio.gather(*closing, return_exceptions=True):
            if error is not None:
                self._log("told", error=_format_error(error))

    def _sums_of(self, batch):
        return [dict(each, by=self._name) for each in sums_of(batch)]

    async def _pause_at(self, point, producer, sums):
        if self._pause_point == point:
            # Cleared first: with a producer per partition, several transactions get here concurrently.
            self._pause_point = None
            await producer.flush()
            self._log("stops", sums=sums)
            os.kill(os.getpid(), signal.SIGSTOP)


class SingleProducerMember(SummingMember):
    async def _consume_loop(self, consumer):
        while not self.stopping:
            try:
                async with self._producer(self._transactional_id) as producer:
                    while not self.stopping:
                        await self._run_transaction(consumer, producer)
            except kiel.FencedError as error:
                # The loop replaces the fenced producer and keeps the consumer.
                self._log("told", error=_format_error(error))

    async def _run_transaction(self, consumer, producer):
        try:
            async with producer.transaction(consumer) as transaction:
                sums = self._sums_of(await consumer.consume_records(self._input_topic))
                for each in sums:
                    producer.produce(self._output_topic, each, partition=each["partition"])
                await asyncio.sleep(PROCESSING_SECONDS)
                if sums and self._pause_point:
                    await self._pause_at("produced", producer, sums)
                    await transaction.send_offsets(consumer)
                    await self._pause_at("sent", producer, sums)
        except kiel.FencedError:
            raise
        except kiel.KielError as error:
            self._log("told", error=_format_error(error))
            await asyncio.sleep(BACKOFF_SECONDS)
        else:
            if sums:
                self._log("counted", sums=sums)


class ProducerPerPartitionMember(SummingMember):
    """Before Kafka 2.5, only the transactional id can fence a partition's previous owner."""

    async def _consume_loop(self, consumer):
        while not self.stopping:
            sums = self._sums_of(await consumer.consume_records(self._input_topic))
            # Look up the producers now: a partition that is lost and reassigned gets a new producer.
            pairs = [(self._producers.get(each["partition"]), each) for each in sums]
            transactions = [
                self._run_transaction(consumer, producer, each) for producer, each in pairs if producer is not None
            ]
            for error in await asyncio.gather(*transactions, return_exceptions=True):
                if error is not None:
                    raise error

    async def _on_assigned(self, consumer, old, new):
        await self._close_producers([partition for _, partition in old - new])
        for topic, partition in sorted(new):
            if partition not in self._producers:
                self._producers[partition] = await self._connect_producer("%s-%s-%d" % (self._group, topic, partition))
        await super()._on_assigned(consumer, old, new)

    async def _connect_producer(self, transactional_id):
        """Connect a new producer, which fences the partition's previous owner and completes its last transaction.

        Only then is the group's committed offset final. A partition that is revoked and reassigned therefore also needs
        a new producer.
        """
        producer = self._producer(transactional_id)
        await producer.connect()
        return producer

    async def _run_transaction(self, consumer, producer, total):
        partition = total["partition"]
        try:
            async with producer.transaction() as transaction:
                producer.produce(self._output_topic, total, partition=partition)
                await asyncio.sleep(PROCESSING_SECONDS)
                await self._pause_at("produced", producer, [total])
                await transaction.send_offsets(consumer, {self._input_topic: {partition: total["last"] + 1}})
                await self._pause_at("sent", producer, [total])
                await self._commit(transaction)
        except kiel.TransactionAbortedError as error:
            self._log("told", error=_format_error(error))
            if self._producers.get(partition) is producer:
                consumer.seek(self._input_topic, partition, total["first"])
        else:
            self._log("counted", sums=[total])

    async def _commit(self, transaction):
        """Retry the commit until its outcome is known, because the next offset to consume depends on it."""
        while True:
            try:
                return await transaction.commit()
            except kiel.UncertainError as error:
                self._log("told", error=_format_error(error))


def _format_error(error):
    return "%s: %s" % (type(error).__name__, error)


async def main(settings):
    member = (SingleProducerMember if settings["place"] else ProducerPerPartitionMember)(**settings)

    def stop():
        member.stopping = True

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop)
    await member.run()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s.%(msecs)03d %(name)s %(levelname)s %(message)s")
    asyncio.run(main(json.loads(sys.argv[1])))
