"""An in-memory fake of a transactional producer. Its transactions follow the contract of kiel.Transaction."""

import asyncio
from types import SimpleNamespace

from kiel.exc import DeadlineError, FencedError, KielError, ProduceError, TransactionAbortedError, UnknownTopicError

UNKNOWN_TOPIC = UnknownTopicError(3, "UNKNOWN_TOPIC_OR_PARTITION", True)


class FakeTransaction:
    def __init__(self, producer):
        self.producer = producer
        self.state = "new"
        self.sent = []
        self.offsets = {}

    async def begin(self):
        producer = self.producer
        while producer.current is not None and producer.current.state == "ending":
            await asyncio.sleep(0.001)
        assert producer.current is None
        if producer.is_fenced:
            raise FencedError("id", KielError("another one has it"))
        producer.current = self
        await asyncio.sleep(producer.rng.random() * 0.01 if producer.is_slow else 0)
        self.state = "open"

    def produce(self, *message):
        assert self.producer.current is self
        return self.producer.produce(*message)

    async def send_offsets(self, offsets):
        await asyncio.sleep(0)
        self.offsets.update(offsets)

    def commit(self):
        """Start the commit. It completes even if the returned Future is cancelled."""
        assert self.state == "open"
        loop = asyncio.get_running_loop()
        self.state = "ending"
        future = loop.create_future()

        def complete():
            self.state = "committed" if not self.has_failed() else "aborted"
            self.producer.current = None
            if self.state == "committed":
                self.producer.on_commit(self.sent, self.offsets)
            if not future.done() and self.state == "committed":
                future.set_result(None)
            elif not future.done():
                future.set_exception(TransactionAbortedError("a record has failed"))

        loop.call_later(self.producer.rng.random() * 0.005, complete)
        return future

    def has_failed(self):
        return None in self.sent

    async def abort(self):
        if self.state == "open":
            self.state = "ending"
            await asyncio.sleep(self.producer.rng.random() * 0.005)
            self.state = "aborted"
            self.producer.current = None


class FakeTransactionalProducer:
    """Calls ``on_commit(messages, offsets)`` for each committed transaction. Each message in `failing` fails once."""

    api_timeout_ms = 1000

    def __init__(self, on_commit, rng, failing=()):
        self.on_commit = on_commit
        self.rng = rng
        self.failing = set(failing)
        self.current = None
        self.is_fenced = False
        self.is_slow = False
        self.cluster = SimpleNamespace(topics={"out": {}}, topic=self._topic)

    async def _topic(self, name, timeout_ms):
        raise UNKNOWN_TOPIC

    def transaction(self):
        return FakeTransaction(self)

    def produce(self, topic, message, *_):
        transaction = self.current
        loop = asyncio.get_running_loop()
        assert transaction.state == "open"
        delivery = loop.create_future()
        if message in self.failing:
            self.failing.discard(message)
            transaction.sent.append(None)
            delivery.set_exception(ProduceError(topic, 0, DeadlineError("too late")))
            delivery.exception()  # Mark the exception as retrieved: callers may ignore a record's Future.
        else:
            transaction.sent.append(message)
            loop.call_later(self.rng.random() * 0.003, lambda: delivery.done() or delivery.set_result(None))
        return delivery
