"""What the manual's programs run in."""

import ast
import asyncio
import contextlib
import logging

from tornado import gen

import kiel


class Enough(Exception):
    """The way out of loops without an end."""


class Application(object):
    """What blocks call their own: it serves until it has handled at least three records."""

    def __init__(self, brokers, zookeeper="localhost:2181"):
        self.brokers = brokers
        self.zookeeper = zookeeper
        self.handled = []

    def __bool__(self):
        return len(self.handled) < 3

    def handle(self, record):
        self.handled.append(getattr(record, "value", record)["number"])

    async def play(self, code, **names):
        """Run a block as in a coroutine of this application; gives the names that it leaves."""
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
        awaited = eval(compile(code, "<block>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
        if awaited is not None:
            await asyncio.wait_for(awaited, 60)
        return names

    @contextlib.asynccontextmanager
    async def sending(self, topic):
        """Send numbers all the time: some consumers begin with what is sent from now on."""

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
