"""A producer whose transactions go nowhere, for tests of what uses them: it keeps to what kiel.Transaction promises."""

import asyncio
from types import SimpleNamespace

from kiel.exc import DeadlineError, FencedError, KielError, ProduceError, TransactionAbortedError, UnknownTopicError

UNKNOWN = UnknownTopicError(3, "UNKNOWN_TOPIC_OR_PARTITION", True)


class Transaction:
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
        await asyncio.sleep(producer.chance.random() * 0.01 if producer.is_slow else 0)
        self.state = "open"

    def produce(self, *message):
        assert self.producer.current is self
        return self.producer.produce(*message)

    async def send_offsets(self, made):
        await asyncio.sleep(0)
        self.offsets.update(made)

    def commit(self):
        """It is made though the Future is cancelled."""
        assert self.state == "open"
        loop = asyncio.get_running_loop()
        self.state = "ending"
        ended = loop.create_future()

        def end():
            self.state = "committed" if not self.has_failed() else "aborted"
            self.producer.current = None
            if self.state == "committed":
                self.producer.committed(self.sent, self.offsets)
            if not ended.done() and self.state == "committed":
                ended.set_result(None)
            elif not ended.done():
                ended.set_exception(TransactionAbortedError("a record has failed"))

        loop.call_later(self.producer.chance.random() * 0.005, end)
        return ended

    def has_failed(self):
        return None in self.sent

    async def abort(self):
        if self.state == "open":
            self.state = "ending"
            await asyncio.sleep(self.producer.chance.random() * 0.005)
            self.state = "aborted"
            self.producer.current = None


class Producer:
    """Hands what is committed to `committed` (messages, offsets). Each message in `failing` fails once."""

    api_timeout_ms = 1000

    def __init__(self, committed, chance, failing=()):
        self.committed = committed
        self.chance = chance
        self.failing = set(failing)
        self.current = None
        self.is_fenced = False
        self.is_slow = False
        self.cluster = SimpleNamespace(topics={"out": {}}, topic=self._topic)

    async def _topic(self, name, timeout_ms):
        raise UNKNOWN

    def transaction(self):
        return Transaction(self)

    def produce(self, topic, message, *_):
        transaction = self.current
        loop = asyncio.get_running_loop()
        assert transaction.state == "open"
        sending = loop.create_future()
        if message in self.failing:
            self.failing.discard(message)
            transaction.sent.append(None)
            sending.set_exception(ProduceError(topic, 0, DeadlineError("too late")))
            sending.exception()  # (A record's Future needn't be looked at.)
        else:
            transaction.sent.append(message)
            loop.call_later(self.chance.random() * 0.003, lambda: sending.done() or sending.set_result(None))
        return sending
