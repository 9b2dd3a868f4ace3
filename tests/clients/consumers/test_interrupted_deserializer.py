"""sys.exit() or Ctrl-C in a deserializer ends the program. The consumer closes, and the record is redelivered."""

import pytest

from kiel.testing import EmbeddedCluster
from tests.blocking.support import run_script

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

SOURCE = """
    import asyncio

    def interrupt(value):
        if value == b"2":
            raise %s()
        return int(value)

    def create(deserializer):
        return kiel.%s(BROKERS, "g", ["t"], deserializer=deserializer, max_wait_time=20000)

    async def next_batch(consumer):
        return await consumer.consume("t") or await next_batch(consumer)

    async def main():
        async with kiel.Producer(BROKERS) as producer, create(interrupt) as consumer:
            await consumer.wait_until_ready()
            for number in range(3):
                # The call is waiting when the response arrives.
                producer.produce("t", number)
                print(await next_batch(consumer))

    async def resume():
        async with create(int) as consumer:
            print(await next_batch(consumer))

    try:
        asyncio.run(main())
    except (SystemExit, KeyboardInterrupt) as error:
        print(type(error).__name__)
    asyncio.run(resume())
"""


@pytest.mark.parametrize("error", ["SystemExit", "KeyboardInterrupt"])
@pytest.mark.parametrize("consumer", ["ManagedConsumer", "ShareConsumer"])
@pytest.mark.real_time
def test_consumer_closes_after_an_interrupted_deserializer(consumer, error):
    with EmbeddedCluster() as cluster:
        cluster.create_topic("t", 1)
        assert run_script(cluster.brokers, SOURCE % (error, consumer)) == (f"[0]\n[1]\n{error}\n[2]\n", "")
