"""A simulated cluster with more topics than a consumer group reads."""

import asyncio

import kiel
from kiel.testing.state.errors import InjectedError, codes
from kiel.web import check_health
from tests.programs import servers
from tests.simulation.process import Process
from tests.simulation.virtual_loop import current_process
from tests.support.waiting import until

ALL_TOPICS = set(servers.PARTITION_COUNTS)


class SharedCluster:
    def __init__(self, world):
        self.cluster = world.cluster
        self.fetched = set()
        self.received = []
        self.members = []
        self._loops = []
        self.cluster.on_request.append(self._note_fetch)
        for topic in sorted(ALL_TOPICS):
            self.produce(topic, 0)

    def _note_fetch(self, channel, call):
        if call.api == "fetch":
            ids = {each.topic_id for each in call.body.topics}
            self.fetched.update(topic for topic, each in self.cluster.state.topic_ids.items() if each in ids)

    @property
    def committed(self):
        return {topic for topic, _ in self.cluster.state.group(servers.GROUP).offsets}

    def produce(self, topic, number):
        for partition in self.cluster.state.topics[topic]:
            self.cluster.append(topic, partition, [b"%d" % number])

    def deny(self, topic, *apis, code=codes.TOPIC_AUTHORIZATION_FAILED):
        error = InjectedError(code, {topic})
        self.cluster.error_sources.append(lambda call: error if call.api in apis else None)

    async def member(self, *topics, **settings):
        """Return a ready member with a loop for each of `topics`."""
        consumer = kiel.GroupedConsumer(servers.BROKERS, servers.GROUP, servers.ZK_HOSTS, **settings)
        self.members.append(consumer)
        await consumer.connect()
        for topic in topics:
            self.read(consumer, topic)
        await until(lambda: not check_health([consumer])["problems"])
        return consumer

    def read(self, consumer, topic):
        async def loop():
            async for record in consumer.records(topic):
                self.received.append(record.value)

        self._loops.append(asyncio.ensure_future(loop()))
        return self._loops[-1]

    async def close(self):
        for consumer in self.members:
            await consumer.close()
        await asyncio.gather(*[each for each in self._loops if not each.cancelled()])


def run(scenario, kafka="4"):
    async def main(world):
        current_process.set(Process(world, "application"))
        shared = SharedCluster(world)
        try:
            await asyncio.wait_for(scenario(shared), 4000)
        finally:
            await shared.close()

    servers.simulate(main, kafka=kafka)
