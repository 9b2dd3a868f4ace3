"""Checks an installed, compiled kiel against the embedded cluster.

It runs the README's Tornado application with every codec, a consumer group, and an aborted and a committed transaction.
"""

import argparse
import asyncio
import contextlib
import faulthandler
import io
import pathlib
import re
import signal
from collections.abc import Generator
from typing import Any
from unittest import mock

from tornado import gen, httpclient, testing

import kiel
from kiel.protocol import compiled_codec, records
from kiel.testing import EmbeddedCluster

CHECKOUT = pathlib.Path(__file__).resolve().parent.parent
PRODUCER = "kiel.Producer(brokers)"
ITEM = "book" * 100
NUMBERS = list(range(200))
TIMEOUT_SECONDS = 300


def check_installation() -> None:
    assert pathlib.Path(kiel.__file__).resolve().parent != CHECKOUT / "kiel", "kiel was imported from the checkout"
    assert records.implementation == "compiled", "the record extension is missing"
    assert compiled_codec.compiled is not None, "the struct extension is missing"


async def order_and_stop(port: int, output: io.StringIO) -> None:
    client = httpclient.AsyncHTTPClient()
    try:
        url = f"http://127.0.0.1:{port}/orders"
        await client.fetch(url, method="POST", body=f"item={ITEM}", request_timeout=TIMEOUT_SECONDS)
        while not output.getvalue():
            await asyncio.sleep(0.02)
    finally:
        signal.raise_signal(signal.SIGTERM)


def check_readme_program(codec: str) -> None:
    readme = (CHECKOUT / "README.md").read_text(encoding="utf-8")
    (program,) = [each for each in re.findall(r"```python\n(.*?)```", readme, re.DOTALL) if "def bill(" in each]
    assert PRODUCER in program, "the README's Tornado application has changed"
    if codec != "none":
        program = program.replace(PRODUCER, f"kiel.Producer(brokers, compression={codec!r})")
    # The program gets this socket. If its port were released, one of the embedded servers could take it.
    listener, port = testing.bind_unused_port()
    with contextlib.closing(asyncio.new_event_loop()) as loop, contextlib.redirect_stdout(io.StringIO()) as output:
        asyncio.set_event_loop(loop)
        customer = loop.create_task(order_and_stop(port, output))
        with mock.patch("tornado.tcpserver.bind_sockets", return_value=[listener]):
            exec(program, {})
    customer.result()
    assert output.getvalue() == f"billed: {ITEM}\n", codec


@gen.coroutine
def consume_at_least(consumer: Any, topic: str, count: int) -> Generator[Any, Any, list[int]]:
    values: list[int] = []
    while len(values) < count:
        values += yield consumer.consume(topic)
    return sorted(values)


async def check_consumer_group(brokers: list[str]) -> None:
    """The second member resumes at the offsets that the first one committed."""
    async with kiel.Producer(brokers) as producer:
        for numbers in NUMBERS[::2], NUMBERS[1::2]:
            await asyncio.gather(*[producer.produce("numbers", n, key=str(n), headers={"a": "b"}) for n in numbers])
            async with kiel.ManagedConsumer(brokers, "readers", ["numbers"], auto_offset_reset="earliest") as member:
                assert await consume_at_least(member, "numbers", len(numbers)) == numbers
                member.acknowledge()


async def check_transactions(brokers: list[str]) -> None:
    """An abort hides its output and redelivers its input, so every record is copied exactly once."""
    member = kiel.ManagedConsumer(
        brokers, "copier", ["numbers"], autocommit=False, auto_offset_reset="earliest", isolation_level="read_committed"
    )
    async with member, kiel.Producer(brokers, transactional_id="copier") as producer:
        with contextlib.suppress(InterruptedError):
            async with producer.transaction(member) as transaction:
                await consume_at_least(member, "numbers", 1)
                await transaction.produce("copies", -1)
                raise InterruptedError
        async with producer.transaction(member) as transaction:
            await transaction.produce_many("copies", await consume_at_least(member, "numbers", len(NUMBERS)))
    async with kiel.SingleConsumer(brokers, isolation_level="read_committed") as reader:
        copies = reader.records("copies", start=reader.BEGINNING, until=reader.END)
        assert [record.value async for record in copies] == NUMBERS


async def event_loop_package() -> str:
    return type(asyncio.get_running_loop()).__module__.split(".")[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loop", choices=("asyncio", "uvloop"), default="asyncio", help="default: %(default)s")
    loop = parser.parse_args().loop
    faulthandler.dump_traceback_later(TIMEOUT_SECONDS, exit=True)
    check_installation()
    if loop == "uvloop":
        import uvloop

        # Tornado calls the function by its first name, and asyncio.run() by its second.
        asyncio.new_event_loop = asyncio.events.new_event_loop = uvloop.new_event_loop
    assert asyncio.run(event_loop_package()) == loop

    for codec in "none", "gzip", "snappy", "lz4", "zstd":
        check_readme_program(codec)
        print(f"README program, compression {codec}: ok")
    with EmbeddedCluster() as cluster:
        cluster.create_topic("numbers", partitions=3)
        cluster.create_topic("copies", partitions=1)
        asyncio.run(check_consumer_group(cluster.brokers))
        print("consumer group: ok")
        asyncio.run(check_transactions(cluster.brokers))
        print("transactions: ok")


if __name__ == "__main__":
    main()
