"""In a subinterpreter, which allows no daemon thread, a client works or raises a KielError that names the cause."""

import sys
import textwrap

import pytest

from tests.support import process, token_issuer
from tests.support.secrets import PASSWORD

pytestmark = pytest.mark.real_time

# A separate process, because an interpreter that cannot end would hang or abort the test run.
POOL = """
import concurrent.futures, sys

with concurrent.futures.InterpreterPoolExecutor(1) as pool:
    pool.submit(exec, sys.argv[1], {}).result()
"""

WORKER = """
import asyncio
import kiel

async def main():
%s

try:
    print(asyncio.run(main()), flush=True)
except kiel.KielError as error:
    print(type(error).__name__, error, flush=True)
"""


def run_in_subinterpreter(body, **variables):
    """Run `body` as a coroutine, and return its result or its KielError as text."""
    assignments = "".join("%s = %r\n" % each for each in variables.items())
    worker = assignments + WORKER % textwrap.indent(textwrap.dedent(body), "    ")
    return process.run([sys.executable, "-W", "error", "-c", POOL, worker]).decode().strip()


@pytest.fixture
def brokers(kiel_cluster):
    """A host name, so that every connection needs a DNS lookup in a thread."""
    return ",".join(kiel_cluster.brokers).replace("127.0.0.1", "localhost")


def test_json_records_are_produced_and_consumed(brokers):
    body = """
        async with kiel.Producer(brokers) as producer:
            await producer.produce("events", {"id": 1})
        async with kiel.SingleConsumer(brokers, auto_offset_reset="earliest") as consumer:
            return await consumer.consume("events", timeout_ms=30000)
    """
    assert run_in_subinterpreter(body, brokers=brokers) == "[{'id': 1}]"


def test_unclosed_producer_is_flushed(brokers, kiel_cluster):
    body = """
        global producer
        producer = kiel.Producer(brokers, linger_ms=60000)
        await producer.connect()
        producer.produce("events", 1)
    """
    run_in_subinterpreter(body, brokers=brokers)
    assert kiel_cluster.values("events") == [1]


def test_private_loop_resolves_names_while_another_loop_runs():
    body = """
        from kiel.runtime import private_loop
        from kiel.connection import reaching

        lookups = []

        def start():
            lookups.append(reaching.resolve("localhost", 9092))
            return lookups[0]

        private_loop.run_in_thread(start)
        return {address[1] for _, address in lookups[0].result()}
    """
    assert run_in_subinterpreter(body) == "{9092}"


def test_token_provider_gets_a_token():
    body = "from kiel.sasl import TokenProvider\nreturn await TokenProvider(url, client_id, secret, proxy=False)()"
    with token_issuer.in_thread() as issuer:
        url = issuer.url.replace("127.0.0.1", "localhost")
        token = run_in_subinterpreter(body, url=url, client_id=token_issuer.CLIENT_ID, secret=PASSWORD)
        assert [token] == issuer.tokens


@pytest.mark.parametrize(
    "body",
    [
        "kiel.GroupedConsumer(brokers, 'g', zk_hosts)",
        "kiel.PartitionAllocator(zk_hosts, 'g', 'a')",
        "async with kiel.Admin(brokers, zk_hosts=zk_hosts) as admin:\n    await admin.list_groups()",
    ],
    ids=["GroupedConsumer", "PartitionAllocator", "Admin"],
)
def test_zookeeper_is_refused(body, brokers, kiel_zookeeper):
    output = run_in_subinterpreter(body, brokers=brokers, zk_hosts=kiel_zookeeper.hosts)
    assert "cannot use ZooKeeper in this subinterpreter" in output


def test_blocking_producer_is_refused(brokers):
    body = """
        with kiel.BlockingProducer(brokers) as producer:
            producer.produce("events", 1)
    """
    output = run_in_subinterpreter(body, brokers=brokers)
    assert output.startswith("UsageError cannot use a BlockingProducer in this subinterpreter")


@pytest.mark.parametrize("server", ["EmbeddedCluster", "EmbeddedRegistry", "EmbeddedZooKeeper"])
def test_threaded_test_server_is_refused(server):
    output = run_in_subinterpreter("from kiel import testing\ntesting.%s()" % server)
    assert output.startswith("UsageError cannot start a test server's thread in this subinterpreter")


@pytest.mark.parametrize("codec", ["snappy", "lz4", "zstd"])
def test_codec_works_or_names_the_cause(codec, brokers):
    body = """
        async with kiel.Producer(brokers, compression=codec) as producer:
            return (await producer.produce("events", "a" * 1000)).offset
    """
    output = run_in_subinterpreter(body, brokers=brokers, codec=codec)
    if output != "0":
        assert output.startswith("MissingDependencyError") and "subinterpreter" in output
