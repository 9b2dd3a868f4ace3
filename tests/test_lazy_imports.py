"""kiel loads each part at its first use, but never during a client's traffic.

Under ``-X lazy_imports=all``, every module runs only when it is first used, so none may rely on another's import.

Each program has its own process, and uses one part of kiel.
"""

import pathlib
import subprocess
import sys
import textwrap

import pytest

from kiel import cli
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from tests.docs import blocks

HEADER = "import asyncio, sys\nimport kiel\nBROKERS = sys.argv[1]\n"


def python(*arguments: str, mode: str = "all") -> str:
    command = [sys.executable, "-X", f"lazy_imports={mode}", *arguments]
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


def run_normally(source: str, *arguments: str) -> str:
    return python("-c", textwrap.dedent(source), *arguments, mode="normal")


def loaded_by(source: str, *arguments: str) -> set[str]:
    return set(run_normally(f"import sys, kiel; {source}; print(*sys.modules)", *arguments).split())


def test_import_loads_no_client_and_no_event_loop() -> None:
    loaded = {name for name in loaded_by("dir(kiel)") if name.startswith(("kiel", "tornado", "asyncio"))}
    assert loaded == {"kiel", "kiel.exc", "kiel.runtime", "kiel.runtime.import_hooks"}


@pytest.mark.parametrize(
    "client, unused",
    [
        ("Producer", {"kiel.clients.consumer", "kiel.clients.admin", "kiel.sasl.oauth", "kazoo", "tempfile"}),
        ("Producer", {"kiel.clients.transaction", "kiel.producing.transactions", "kiel.groups"}),
        ("SingleConsumer", {"kiel.clients.producer", "kiel.clients.group", "kiel.clients.admin", "kazoo"}),
        ("ManagedConsumer", {"kiel.clients.producer", "kiel.clients.admin", "kazoo"}),
    ],
)
def test_client_does_not_load_unrelated_ones(client: str, unused: set[str]) -> None:
    assert loaded_by(f"kiel.{client}") & unused == set()


@pytest.mark.parametrize(
    "path",
    [
        "clients.client.Client",
        "clients.consumer.BaseConsumer",
        "clients.single.SingleConsumer",
        "constants.ERROR_CODES",
        "exc.Reject",
        "groups.Subscription",
        "protocol.errors.retriable",
        "protocol.records.implementation",
        "sasl.Scram",
        "tracing.extract",
    ],
)
def test_documented_submodule_needs_no_import_statement(path: str) -> None:
    assert run_normally(f"import kiel; print(kiel.{path} is not None)") == "True"


def test_command_loads_no_other_command(kiel_cluster: EmbeddedCluster) -> None:
    kiel_cluster.create_topic("orders")
    source = 'import kiel.cli; assert kiel.cli.main(["consume", "orders", "-e", "-b", sys.argv[1]]) == 0'
    unused = {"kiel.cli.doctor", "kiel.cli.commands.produce", "kiel.clients.admin", "kiel.clients.group", "kazoo"}
    assert loaded_by(source, ",".join(kiel_cluster.brokers)) & unused == set()


def test_produce_command_loads_no_other_client(kiel_cluster: EmbeddedCluster) -> None:
    kiel_cluster.create_topic("orders")
    source = 'import kiel.cli, os; assert kiel.cli.main(["produce", "orders", os.devnull, "-b", sys.argv[1]]) == 0'
    assert loaded_by(source, ",".join(kiel_cluster.brokers)) & {"kiel.clients.admin", "kiel.clients.consumer"} == set()


def test_each_command_has_the_same_help_when_loaded_alone(capsys: pytest.CaptureFixture[str]) -> None:
    commands = cli.parser().subcommands
    assert list(commands) == list(cli.COMMANDS)
    for name, parser in commands.items():
        with pytest.raises(SystemExit):
            cli.main([name, "--help"])
        alone = capsys.readouterr().out
        parser.print_help()
        assert alone == capsys.readouterr().out


def test_exit_function_that_predates_the_first_client_can_produce(kiel_cluster: EmbeddedCluster) -> None:
    kiel_cluster.create_topic("orders")
    source = """
        import atexit, sys
        import kiel

        atexit.register(lambda: producer.produce("orders", 1))
        producer = kiel.BlockingProducer(sys.argv[1], linger_ms=100000)
    """
    run_normally(source, ",".join(kiel_cluster.brokers))
    assert kiel_cluster.values("orders") == [1]


@pytest.mark.parametrize(
    "source",
    [
        "atexit.register(produce)",
        'child = multiprocessing.get_context("fork").Process(target=produce); child.start(); child.join()',
    ],
    ids=["exit function", "forked child"],
)
def test_first_client_is_flushed_at_exit(kiel_cluster: EmbeddedCluster, source: str) -> None:
    kiel_cluster.create_topic("orders")
    program = f"""
        import atexit, multiprocessing, sys
        import kiel

        def produce():
            kiel.BlockingProducer(sys.argv[1], linger_ms=100000).produce("orders", 1)

        {source}
    """
    run_normally(program, ",".join(kiel_cluster.brokers))
    assert kiel_cluster.values("orders") == [1]


# Python loads these for the first traceback, and for the sort order of the assignors.
LOADED_BY_PYTHON = {"_colorize", "encodings.utf_16_be"}

TRAFFIC_HEADER = """
import asyncio, sys
import kiel
BROKERS, ZK_HOSTS = sys.argv[1:]
received = []

def start_counting():
    global loaded
    loaded = set(sys.modules)

def restart_brokers():
    print("restart", flush=True)
    input()

async def until(condition):
    while not condition():
        await asyncio.sleep(0.01)
"""


def imports_during(source: str, cluster: EmbeddedCluster, zookeeper: EmbeddedZooKeeper) -> list[str]:
    """Run the `main` of `source`, and return the modules that it loads after ``start_counting()``.

    ``restart_brokers()`` closes all connections, and adds the record "last" to each partition of "orders".
    """
    program = TRAFFIC_HEADER + textwrap.dedent(source)
    program += "\nasyncio.run(asyncio.wait_for(main(), 100))\nprint(*sorted(set(sys.modules) - loaded))"
    addresses = ",".join(cluster.brokers), ",".join(zookeeper.hosts)
    command = [sys.executable, "-X", "lazy_imports=normal", "-c", program, *addresses]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=blocks.ROOT, stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdout.readline() == "restart\n"
        cluster.broker_down()
        cluster.broker_up()
        for partition in range(2):
            cluster.produce("orders", "last", partition=partition)
        output, _ = process.communicate("\n")
    assert process.returncode == 0
    return sorted(set(output.split()) - LOADED_BY_PYTHON)


@pytest.mark.parametrize("transactional_id", [None, "billing"])
def test_producer_imports_nothing_after_connect(kiel_cluster, kiel_zookeeper, transactional_id) -> None:
    kiel_cluster.create_topic("orders", 2)
    kiel_cluster.push_errors("produce", ["NOT_LEADER_OR_FOLLOWER"])
    source = f"""
        import contextlib

        async def main():
            async with kiel.Producer(BROKERS, transactional_id={transactional_id!r}) as producer:
                start_counting()
                for step in (restart_brokers, producer.metrics):
                    async with producer.transaction() if {transactional_id!r} else contextlib.nullcontext():
                        await producer.produce("orders", 1, key="a", headers=dict(source=b"web"))
                    step()
    """
    assert imports_during(source, kiel_cluster, kiel_zookeeper) == []
    assert kiel_cluster.values("orders").count(1) == 2


MANAGED = 'kiel.ManagedConsumer(BROKERS, "billing", ["orders"], heartbeat_interval_ms=100)'
CONSUMERS = {
    "SingleConsumer": 'kiel.SingleConsumer(BROKERS, auto_offset_reset="earliest")',
    "ManagedConsumer": MANAGED,
    "KIP-848": 'kiel.ManagedConsumer(BROKERS, "billing", ["orders"], group_protocol="consumer")',
    "GroupedConsumer": 'kiel.GroupedConsumer(BROKERS, "billing", ZK_HOSTS, topics=["orders"])',
    "ShareConsumer": 'kiel.ShareConsumer(BROKERS, "billing", ["orders"])',
}


@pytest.mark.parametrize("kind", CONSUMERS)
def test_consumer_imports_nothing_after_connect(kiel_cluster, kiel_zookeeper, kind) -> None:
    kiel_cluster.create_topic("orders", 2)
    kiel_cluster.produce("orders", "first", partition=0)
    kiel_cluster.push_errors("fetch", ["NOT_LEADER_OR_FOLLOWER"])
    if kind == "ShareConsumer":
        source = """
            async def main():
                async with kiel.Admin(BROKERS) as admin:
                    await admin.alter_configs("group", {"billing": {"share.auto.offset.reset": "earliest"}})

            asyncio.run(main())
        """
        run(source, kiel_cluster)
    source = f"""
        async def read(consumer):
            while not consumer.closing:
                received.extend(record.value for record in await consumer.consume_records("orders"))

        async def main():
            first, second = {CONSUMERS[kind]}, {CONSUMERS[kind]}
            await first.connect()
            start_counting()
            readers = [asyncio.create_task(read(first))]
            await until(lambda: "first" in received)
            await second.connect()
            readers.append(asyncio.create_task(read(second)))
            if {kind not in ("SingleConsumer", "ShareConsumer")}:
                await until(lambda: first.allocation.get("orders") and second.allocation.get("orders"))
            restart_brokers()
            await until(lambda: received.count("last") >= 2)
            first.metrics()
            await asyncio.gather(first.close(), second.close())
            for outcome in await asyncio.gather(*readers, return_exceptions=True):
                assert outcome is None or isinstance(outcome, kiel.ClosedError), outcome
    """
    assert imports_during(source, kiel_cluster, kiel_zookeeper) == []


@pytest.mark.parametrize(
    "work",
    ['kiel.consume_until_closed(consumer, "orders", handle, records=True)', "consumer.process(handle, backoff_ms=1)"],
    ids=["consume_until_closed", "process"],
)
def test_failing_handler_imports_nothing_after_the_start(kiel_cluster, kiel_zookeeper, work) -> None:
    kiel_cluster.create_topic("orders", 2)
    for value in ("failing", "rejected", "first"):
        kiel_cluster.produce("orders", value, "key", partition=0)
    source = f"""
        def handle(record):
            received.append(record.value)
            if received == ["failing"]:
                raise ValueError("the first attempt fails")
            if record.value == "rejected":
                raise kiel.Reject("invalid")

        async def main():
            async with {MANAGED} as consumer:
                work = {work}
                start_counting()
                await until(lambda: "first" in received)
                restart_brokers()
                await until(lambda: received.count("last") >= 2)
            await work
    """
    assert imports_during(source, kiel_cluster, kiel_zookeeper) == []
    assert "rejected" in kiel_cluster.values("dlq.billing.orders")


DEAD_LETTERING = {
    "ManagedConsumer": 'kiel.ManagedConsumer(BROKERS, "billing", ["orders"], **options)',
    "ShareConsumer": 'kiel.ShareConsumer(BROKERS, "billing", ["orders"], **options)',
    "subclass": 'OwnOffsetsConsumer(BROKERS, "billing", auto_offset_reset="earliest", **options)',
}


@pytest.mark.parametrize("kind", DEAD_LETTERING)
def test_first_dead_letter_imports_nothing(kiel_cluster, kiel_zookeeper, kind) -> None:
    kiel_cluster.create_topic("orders", 2)
    source = f"""
        {"from tests.support.own_group import OwnOffsetsConsumer" if kind == "subclass" else ""}

        def refuse(value):
            raise ValueError("invalid")

        async def main():
            options = dict(deserializer=refuse, on_error="dead-letter")
            async with {DEAD_LETTERING[kind]} as consumer:
                consumer.assigned = dict(orders=[0, 1])
                start_counting()
                restart_brokers()
                while consumer.metrics()["dead_lettered"].get("orders", 0) < 2:
                    await consumer.consume("orders")
    """
    assert imports_during(source, kiel_cluster, kiel_zookeeper) == []
    assert kiel_cluster.values("dlq.billing.orders") == ["last", "last"]


def test_loop_loads_the_reader_of_its_replays() -> None:
    assert "kiel.handlers.loop.replay_reader" in loaded_by("kiel.consume_until_closed")
