"""The application context in which the manual's code blocks run."""

import ast
import asyncio
import contextlib
import logging

from tornado import gen

import kiel


class StopConsuming(Exception):
    """Raised by a handler to exit an infinite loop."""


class Application:
    """Supplies the names that code blocks use. It is truthy until it has handled at least three records."""

    def __init__(self, brokers, zookeeper="localhost:2181"):
        self.brokers = brokers
        self.zookeeper = zookeeper
        self.handled = []

    def __bool__(self):
        return len(self.handled) < 3

    def handle(self, record):
        self.handled.append(getattr(record, "value", record)["number"])

    async def run_block(self, code, **names):
        """Run a code block, which may use top-level await, and return the names that it defines."""
        names = dict(
            names,
            asyncio=asyncio,
            gen=gen,
            kiel=kiel,
            log=logging.getLogger("application"),
            brokers=self.brokers,
            serving=self,
            zk_hosts=[self.zookeeper],
            BROKERS=self.brokers,
        )
        names.setdefault("handle", self.handle)
        code = code.replace("localhost:9092", self.brokers[0]).replace("localhost:2181", self.zookeeper)
        coroutine = eval(compile(code, "<block>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
        if coroutine is not None:
            await asyncio.wait_for(coroutine, 60)
        return names

    @contextlib.asynccontextmanager
    async def producing(self, topic):
        """Produce numbered records continuously, because some consumers start at the end of the topic."""

        async def send():
            async with kiel.Producer(self.brokers) as producer:
                for number in range(100000):
                    await producer.produce(topic, {"number": number, "total": number}, key=b"one")
                    await asyncio.sleep(0.02)

        task = asyncio.ensure_future(send())
        yield
        task.cancel()
        await asyncio.wait([task])

    def has_handled_each_once(self):
        return len(self.handled) >= 3 and self.handled == list(range(self.handled[0], self.handled[-1] + 1))
