"""Under ``-X lazy_imports=all``, a module runs only when it is first used, so none may rely on another's import.

Each program has its own process, and uses one part of kiel.
"""

import pathlib
import subprocess
import sys
import textwrap

import pytest

from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from tests.docs import blocks

HEADER = "import asyncio, sys\nimport kiel\nBROKERS = sys.argv[1]\n"


def python(*arguments: str) -> str:
    command = [sys.executable, "-X", "lazy_imports=all", *arguments]
    done = subprocess.run(command, cwd=blocks.ROOT, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
    return done.stdout.strip()


def run(source: str, cluster: EmbeddedCluster | None = None) -> str:
    return python("-c", HEADER + textwrap.dedent(source), ",".join(cluster.brokers) if cluster else "localhost")


@pytest.mark.parametrize(
    "consumer",
    [
        'SingleConsumer(BROKERS, auto_offset_reset="earliest")',
        'ManagedConsumer(BROKERS, "billing", ["orders"])',
        'GroupedConsumer(BROKERS, "billing", {zk_hosts!r}, topics=["orders"])',
        'ShareConsumer(BROKERS, "billing", ["orders"])',
    ],
    ids=lambda consumer: consumer.partition("(")[0],
)
def test_consumer_reads(kiel_cluster: EmbeddedCluster, kiel_zookeeper: EmbeddedZooKeeper, consumer: str) -> None:
    kiel_cluster.produce("orders", 1)
    source = f"""
        async def main():
            consumer = kiel.{consumer.format(zk_hosts=kiel_zookeeper.hosts)}
            async with kiel.Admin(BROKERS) as admin:
                await admin.alter_configs("group", {{"billing": {{"share.auto.offset.reset": "earliest"}}}})
            async with consumer:
                while not (batch := await consumer.consume("orders")):
                    pass
                print(list(batch))

        asyncio.run(main())
    """
    assert run(source, kiel_cluster) == "[1]"


def test_table_loads(kiel_cluster: EmbeddedCluster) -> None:
    kiel_cluster.produce("prices", 3, "tea")
    source = """
        async def main():
            async with kiel.Table(BROKERS, "prices") as table:
                print(table.copy())

        asyncio.run(main())
    """
    assert run(source, kiel_cluster) == "{'tea': 3}"


@pytest.mark.parametrize(
    "source",
    [
        """
        producer = kiel.BlockingProducer(BROKERS, linger_ms=100000, compression="zstd")
        producer.produce("orders", 1)
        """,
        """
        from tornado.ioloop import IOLoop

        producer = kiel.Producer(BROKERS, linger_ms=100000, compression="zstd")

        async def main():
            await producer.connect()
            producer.produce("orders", 1)

        IOLoop.current().run_sync(main)
        """,
    ],
    ids=["BlockingProducer", "Producer"],
)
def test_unclosed_producer_flushes_at_exit(kiel_cluster: EmbeddedCluster, source: str) -> None:
    kiel_cluster.create_topic("orders")
    run(source, kiel_cluster)
    assert kiel_cluster.values("orders") == [1]


def test_unclosed_consumer_is_finalized_without_an_import(kiel_cluster: EmbeddedCluster) -> None:
    """Python cannot import anything while it finalizes modules."""
    source = """
        from tornado.ioloop import IOLoop

        consumer = kiel.SingleConsumer(BROKERS)
        IOLoop.current().run_sync(consumer.connect)
        IOLoop.current().close(all_fds=True)
        print("connected")
    """
    assert run(source, kiel_cluster) == "connected"


def test_sigterm_commits_and_stops_a_worker(kiel_cluster: EmbeddedCluster) -> None:
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.produce("orders", 1)
    source = """
        import signal

        async def main():
            consumer = kiel.ManagedConsumer(BROKERS, "billing", ["orders"])
            await consumer.connect()
            work = consumer.process(lambda record: signal.raise_signal(signal.SIGTERM))
            await kiel.run_until_stopped(None, work, consumer)
            async with kiel.Admin(BROKERS) as admin:
                print(await admin.committed("billing"))

        asyncio.run(main())
    """
    assert run(source, kiel_cluster) == "{'orders': {0: 1}}"


def test_properties_of_other_clients_are_recognized(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "client.properties"
    path.write_text("bootstrap.servers=localhost:1\nacks=1\nsession.timeout.ms=9000\nfetch.min.bytes=2\n")
    source = f"""
        import logging
        from kiel import properties

        logging.basicConfig(stream=sys.stdout, level=logging.WARNING)
        print(properties.load({str(path)!r}))
    """
    assert run(source) == "{'brokers': 'localhost:1'}"


@pytest.mark.parametrize(
    "call, meant",
    [
        ("kiel.Producer(BROKERS, acks=1)", "required_acks"),
        ("kiel.BlockingProducer(bootstrap_servers=BROKERS)", "brokers"),
        ('kiel.Table(BROKERS, "prices", fetch_min_bytes=1)', "min_bytes"),
        ('kiel.ShareConsumer(BROKERS, group_id="billing")', "group"),
    ],
)
def test_unknown_setting_has_a_hint(call: str, meant: str) -> None:
    source = f"""
        try:
            {call}
        except kiel.UnknownSettingError as error:
            print(error)
    """
    assert run(source).endswith(f"did you mean {meant}?")


def test_error_names_need_no_client() -> None:
    assert run("from kiel.constants import ERROR_CODES; print(ERROR_CODES[1])") == "offset_out_of_range"


def test_command_consumes(kiel_cluster: EmbeddedCluster) -> None:
    kiel_cluster.produce("orders", 1)
    brokers = ",".join(kiel_cluster.brokers)
    assert python("-m", "kiel", "consume", "orders", "--brokers", brokers, "--from", "beginning", "-e") == "1"


def test_blocking_producer_loads_the_dns_codec_before_its_threads_start() -> None:
    assert run('kiel.BlockingProducer(BROKERS); print("encodings.idna" in sys.modules)') == "True"
