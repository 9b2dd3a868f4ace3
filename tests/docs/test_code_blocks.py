"""Runs the Python blocks of the README and the manual, and checks that every block has a test."""

import asyncio
import contextlib
import datetime
import hashlib
import itertools
import shutil
import ssl
import subprocess
import sys
import types

import pytest

import kiel
from kiel import sasl
from kiel.web import check_health
from tests.docs import blocks
from tests.docs.application import Application, StopConsuming
from tests.support import exchanges
from tests.support.admin import wait_for_partitions
from tests.support.certificates import STORE_PASSWORD, Authority
from tests.support.clients import member_of
from tests.support.secrets import PASSWORD
from tests.support.token_issuer import TokenIssuer
from tests.support.waiting import until

# (page, identifying string) for each code block that a test runs.
COVERED = {("README.md", "def bill("), ("docs/quickstart.rst", "def bill(")}  # by test_tornado_guide.py
COVERED.update(("docs/transactions.rst", text) for text in blocks.TRANSACTIONS)  # by test_transactions.py
COVERED.add(("docs/transactions.rst", "async def add_up"))  # by test_transactions.py
COVERED.update(("docs/web.rst", text) for text in blocks.WEB)  # by test_web.py
COVERED.update(("docs/streams.rst", text) for text in blocks.STREAMS)  # by test_web.py
COVERED.update(("docs/metrics.rst", text) for text in blocks.METRICS)  # by test_metrics.py
COVERED.update(("docs/tracing.rst", text) for text in blocks.TRACING)  # by test_tracing.py
COVERED.add(("docs/consuming.rst", "def show_all"))  # by test_tornado_guide.py
COVERED.add(("docs/processing.rst", "async def deliver"))  # by tests/handlers/test_retry_delay.py
COVERED.add(("docs/share_groups.rst", ""))  # by test_share_groups.py
COVERED.add(("docs/blocking.rst", "Celery("))  # by tests/blocking/test_servers.py
COVERED.update(("docs/blocking.rst", text) for text in ("BaseCommand", "JsonResponse"))  # by test_django.py
COVERED.add(("docs/testing.rst", ""))  # every block, by test_testing.py
COVERED.add(("docs/schemas.rst", ""))  # every block, by test_schemas.py
COVERED.add(("docs/tutorial.rst", ""))  # every block, by test_tutorial.py
COVERED.add(("docs/integration.rst", "service.py"))  # by test_typed_service.py
COVERED.add(("docs/recipes.rst", ""))  # every block, by test_recipes.py
COVERED.add(("docs/deployment.rst", "worker_exit"))  # by test_gunicorn.py
COVERED.update(("docs/integration.rst", text) for text in blocks.HOSTS)  # by test_hosts.py
COVERED.add(("docs/shutdown.rst", "def run(main)"))  # by test_tornado_guide.py
COVERED.add(("docs/shutdown.rst", "def serve("))  # by tests/shutdown/test_hosts.py

# Run by tests/kafka/test_kiel_0_9_api.py and tests/clients/subclasses/test_kiel_0_9_arguments.py
COVERED.update(("docs/extending.rst", text) for text in ("Locating", "ThrottleAware", "Failover"))
COVERED.add(("docs/extending.rst", "ShardConsumer"))  # by tests/clients/subclasses/test_standalone_overrides.py

# Run by tests/kafka/test_upgrade_from_kiel_0_9.py
COVERED.update(("docs/upgrading.rst", text) for text in ("GroupedConsumer(", "def consume_orders", "run_sync"))

COVERED.add(("docs/kraft.rst", "ManagedConsumer"))  # by tests/kafka/test_kraft_migration.py

# Run by tests/kafka/test_hosted_clusters.py
COVERED.update(("docs/hosted.rst", text) for text in ("properties.load", "api_key", "MskIam", "$ConnectionString"))
COVERED.update(("docs/hosted.rst", text) for text in ("service.cert", "tunnels", "proxy="))

# The longest line that the manual shows without horizontal scrolling
MAX_LINE_LENGTH = 88

EXPIRED = 10

# Other pages show only their constructor, and refer to this loop.
GROUP_CONSTRUCTOR, CONNECT, GROUP_LOOP = blocks.python("docs/groups.rst")[0].partition("await consumer.connect()\n")

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def with_blocks(page, *texts):
    """Parametrize a test with the page's code blocks that contain `texts`, and mark them as covered."""
    found = [[block for block in blocks.python(page) if text in block] for text in texts]
    COVERED.update((page, text) for text in texts)
    return pytest.mark.parametrize("code", [[block for (block,) in found]], ids=[page])


def test_every_code_block_has_a_test_and_fits_the_page_width():
    for page in blocks.PAGES:
        for block in blocks.python(page):
            assert len([text for covered_page, text in COVERED if covered_page == page and text in block]) == 1, (
                page,
                block,
            )
            assert max(map(len, block.splitlines())) <= MAX_LINE_LENGTH, (page, block)


@pytest.fixture
def application(kiel_cluster):
    for topic in "events", "orders":
        kiel_cluster.create_topic(topic)
    return Application(kiel_cluster.brokers)


@pytest.fixture
def trimmed_application(application, kiel_cluster):
    """Retention has deleted the first ``EXPIRED`` records of "orders"."""
    kiel_cluster.produce_many("orders", [None] * EXPIRED)
    kiel_cluster.delete_records("orders", 0, EXPIRED)
    return application


@with_blocks("docs/consuming.rst", "print(await")
def test_single_consumer_example_prints_a_batch(application, kiel_cluster, code, capsys):
    kiel_cluster.produce_many("events", [1, 2])
    asyncio.run(application.run_block(code[0]))
    assert capsys.readouterr().out == "[1, 2]\n"


@with_blocks("docs/groups.rst", "while serving:")
def test_consumer_group_example_handles_each_record_once(application, code):
    async def scenario():
        async with application.producing("orders"):
            await application.run_block(code[0])

    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/consuming.rst", "partitions=", "set_offsets")
def test_manual_assignment_examples_handle_the_listed_partitions_and_copy_their_offsets(kiel_cluster, code):
    application = Application(kiel_cluster.brokers)
    kiel_cluster.create_topic("orders", 4)
    for number, partition in enumerate([0, 3, 3, 1]):
        kiel_cluster.produce("orders", {"number": number}, partition=partition)

    async def scenario():
        constructor, migration = code
        for block in constructor + CONNECT + GROUP_LOOP, migration, migration:
            await application.run_block(block)
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            return await admin.committed("billing-shards")

    assert asyncio.run(scenario()) == {"orders": {0: 1, 3: 2}}
    assert sorted(application.handled) == [0, 1, 2]


@with_blocks("docs/groups.rst", "wait_until_ready")
def test_subscribe_example_handles_each_record_of_the_added_topic_once(application, kiel_cluster, code):
    kiel_cluster.create_topic("refunds")

    async def scenario():
        async with application.producing("refunds"):
            await application.run_block(GROUP_CONSTRUCTOR + CONNECT + code[0] + GROUP_LOOP.replace("orders", "refunds"))

    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/groups.rst", "feed.subscribe")
def test_pattern_example_handles_each_record_once(application, kiel_cluster, code):
    kiel_cluster.create_topic("room.lobby")

    def handle(record):
        application.handle(record)
        if not application:
            raise StopConsuming()

    async def scenario():
        async with application.producing("room.lobby"):
            with pytest.raises(StopConsuming):
                await application.run_block(code[0], handle=handle)

    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/migration.rst", "async def send(")
def test_send_example_applies_backpressure(application, code):
    async def scenario():
        send = (await application.run_block(code[0].replace("10000", "10")))["send"]
        async with kiel.Producer(application.brokers) as producer:

            async def one(number):
                acknowledged = await send(producer, "events", number)
                return producer.unsent_count, await acknowledged

            return await asyncio.gather(*map(one, range(100)))

    counts, results = zip(*asyncio.run(scenario()))
    assert max(counts) == 10 and len({(each.partition, each.offset) for each in results}) == 100


def test_consumer_group_example_selects_kip_848_with_auto(application, caplog):
    constructor = GROUP_CONSTRUCTOR.replace("max_poll_records=", 'group_protocol="auto", max_poll_records=')
    test_consumer_group_example_handles_each_record_once(application, [constructor + CONNECT + GROUP_LOOP])
    assert "using the consumer group protocol" in caplog.text


@with_blocks("docs/processing.rst", "charge(record.value)")
def test_process_example_handles_each_record_once(application, kiel_cluster, code):
    kiel_cluster.create_topic("dlq.billing.orders")
    done = None

    async def charge(order):
        application.handle(order)
        if not application:
            done.set()

    async def scenario():
        nonlocal done
        done = asyncio.Event()
        async with application.producing("orders"):
            await application.run_block(code[0], charge=charge, serve=done.wait)

    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/processing.rst", "batch_size=500")
def test_batch_handler_example_handles_each_record_once(application, kiel_cluster, code):
    kiel_cluster.create_topic("dlq.storing.orders")

    class Database:
        async def insert_many(self, orders):
            for order in orders:
                application.handle(order)
            if not application:
                asyncio.ensure_future(consumer.close())

    async def scenario():
        nonlocal consumer
        consumer = kiel.ManagedConsumer(application.brokers, "storing", ["orders"])
        async with application.producing("orders"):
            await application.run_block(code[0], consumer=consumer, database=Database())

    consumer = None
    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/consuming.rst", "print(record.partition")
def test_async_iterator_example_handles_each_record_once(application, code):
    def handle(record):
        application.handle(record)
        if not application:
            raise StopConsuming()

    async def scenario():
        async with application.producing("events"):
            with pytest.raises(StopConsuming):
                await application.run_block(code[0], handle=handle)
            assert application.has_handled_each_once()

    asyncio.run(scenario())


@with_blocks("docs/consuming.rst", "give_back")
def test_give_back_example_redelivers_records_after_handler_error(application, code, caplog):
    failures = [OSError("the database is away")]

    async def handle(event):
        if len(application.handled) == 1 and failures:
            raise failures.pop()
        application.handle(event)

    async def scenario():
        async with application.producing("events"), kiel.SingleConsumer(application.brokers) as consumer:
            await application.run_block(code[0], consumer=consumer, handle=handle)

    asyncio.run(scenario())
    assert application.has_handled_each_once()
    assert "retrying events[0] at offset %d\n" % application.handled[1] in caplog.text


@with_blocks("docs/offsets.rst", "commit_offsets()")
def test_manual_commit_includes_last_batch(trimmed_application, code):
    application = trimmed_application

    async def scenario():
        async with application.producing("orders"):
            await application.run_block(code[0], handle=application.handled.append)
        async with kiel.Admin(application.brokers) as admin:
            committed = await admin.committed("billing", "orders")
        assert committed == {"orders": {0: EXPIRED + len(application.handled)}}
        assert application.handled[0]["number"] == 0

    asyncio.run(scenario())


@with_blocks("docs/tables.rst", "kiel.Table(")
def test_table_example_prints_the_latest_value(application, kiel_cluster, code):
    kiel_cluster.create_topic("prices")
    kiel_cluster.produce("prices", 1, key=b"expired")
    kiel_cluster.delete_records("prices", 0, 1)
    program = code[0].replace("localhost:9092", application.brokers[0])
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("4 None 1\n", "")


@pytest.mark.parametrize("block", range(2))
@with_blocks("docs/consuming.rst", "async def read", "consumer.subscribe(")
def test_loops_over_several_topics_read_beside_an_idle_topic(application, kiel_cluster, code, block):
    async def scenario():
        kiel_cluster.create_topic("refunds")
        async with kiel.SingleConsumer(application.brokers, max_wait_time=100) as consumer:
            async with application.producing("orders"):
                consumer.subscribe(["orders", "refunds"])
                await application.run_block(code[block], consumer=consumer)

    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/consuming.rst", "midnight")
def test_members_that_start_apart_finish_a_job_over_two_topics(kiel_cluster, code):
    application = Application(kiel_cluster.brokers)
    topics = ["orders", "events"]
    midnight = datetime.datetime(2021, 1, 1)

    def produce(number, **options):
        for topic in topics:
            for partition in 0, 1:
                kiel_cluster.produce(topic, {"number": number}, partition=partition, **options)

    def member():
        return member_of(kiel_cluster, topics=topics)

    async def main():
        async with await member() as early, await member() as late:
            await until(lambda: all(len(each.allocation["orders"]) == 1 for each in (early, late)))
            first = asyncio.ensure_future(application.run_block(code[0], consumer=early, midnight=midnight))
            await until(lambda: application.handled)
            produce(2)
            await asyncio.gather(first, application.run_block(code[0], consumer=late, midnight=midnight))

    for topic in topics:
        kiel_cluster.create_topic(topic, 2)
    produce(1, timestamp=1600000000000)
    asyncio.run(main())
    assert application.handled == [1] * 4


@with_blocks("docs/consuming.rst", "timedelta")
def test_replay_example_prints_the_recent_records(application, kiel_cluster, code, capsys):
    kiel_cluster.produce("orders", "old", timestamp=1600000000000)
    kiel_cluster.produce("orders", "recent")
    asyncio.run(application.run_block(code[0]))
    assert capsys.readouterr().out == "recent\n"


@with_blocks("docs/blocking.rst", ".result()")
def test_blocking_producer_example_prints_partition_and_offset(application, code):
    program = code[0].replace("localhost:9092", application.brokers[0])
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("0 0\n", "")


@with_blocks("docs/producing.rst", "producer.produce(", "produce_many")
def test_produce_and_produce_many_examples_send_their_records(application, code, capsys):
    async def scenario():
        await application.run_block(code[0])
        assert capsys.readouterr().out == "0 0\n"
        async with kiel.Producer(application.brokers) as producer:
            names = await application.run_block(code[1], producer=producer, source=range(5))
            assert names["count"] == 5

    asyncio.run(scenario())


@with_blocks("docs/producing.rst", "def round_robin")
def test_round_robin_example_uses_each_partition_in_turn(application, kiel_cluster, code):
    kiel_cluster.create_topic("clicks", 3)

    async def scenario():
        names = await application.run_block(code[0], itertools=itertools)
        async with kiel.Producer(application.brokers, partitioner=names["round_robin"]) as producer:
            return await asyncio.gather(*(producer.produce("clicks", number, key="same") for number in range(6)))

    assert [each.partition for each in asyncio.run(scenario())] == [0, 1, 2, 0, 1, 2]


@with_blocks("docs/zookeeper.rst", "max_poll_records", "def by_host", "auth_data", "kiel.PartitionAllocator")
def test_zookeeper_examples_consume_and_assign_partitions(application, zookeeper, code):
    application.zookeeper = zookeeper.address

    async def scenario():
        async with application.producing("orders"):
            await application.run_block(code[0] + CONNECT + GROUP_LOOP)
        names = await application.run_block(code[1])
        partitions = ["orders:%d" % number for number in range(4)]
        assignments = names["by_host"](["m1@one:5", "m2@one:6", "m3@two:7"], partitions)
        assert assignments == {"m1@one:5": {"orders": [0]}, "m2@one:6": {"orders": [2]}, "m3@two:7": {"orders": [1, 3]}}
        options = (await application.run_block(code[2]))["zk_options"]
        kiel.GroupedConsumer(application.brokers, "billing", application.zookeeper, zk_options=options)
        names = await application.run_block(code[3], reschedule=lambda: None)
        assert names["allocator"].allocation == {"sites": list(range(16))}
        await names["allocator"].stop()

    asyncio.run(scenario())
    assert application.has_handled_each_once()


@with_blocks("docs/security.rst", '9093", ssl_options=True', "keyfile", "key_password", "sasl.Plain", "def token")
def test_tls_and_sasl_examples_run_without_errors(application, code, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    authority = Authority(str(tmp_path), "ca")

    def issue(password=None):
        shutil.copy(authority.issue("client", password=password), "client.key")

    async def cached_access_token(scope):
        return "for " + scope

    async def scenario():
        issue()
        await application.run_block(code[0])
        await application.run_block(code[1])
        issue(password=b"secret")
        await application.run_block(code[2], ssl=ssl, key_password=b"secret")
        await application.run_block(code[3], password="secret")
        identity = types.SimpleNamespace(cached_access_token=cached_access_token)
        names = await application.run_block(code[4], sasl=sasl, identity=identity)
        assert await names["token"]() == "for kafka"

    asyncio.run(scenario())


@with_blocks("docs/security.rst", "ca_password", "logicalCluster")
def test_pkcs12_and_token_provider_examples_run_without_errors(application, code, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Authority(str(tmp_path)).issue("keystore")
    shutil.copy("keystore.p12", "truststore.p12")

    async def scenario():
        await application.run_block(code[0], store_password=STORE_PASSWORD)
        with TokenIssuer() as issuer:
            block = code[1].replace("https://login.example.com/token", issuer.url)
            names = await application.run_block(block, sasl=sasl, client_secret=PASSWORD)
            assert [await names["tokens"]()] == issuer.tokens

    asyncio.run(scenario())


@with_blocks("docs/security.rst", "RotatingScram")
def test_rotating_mechanism_authenticates_with_the_current_password(application, code):
    passwords = ["old"]

    async def scenario():
        names = await application.run_block(code[0], sasl=sasl, current_password=lambda: passwords[-1])
        mechanism = names["RotatingScram"]()

        def authenticate(stored):
            return exchanges.run(mechanism.exchange("broker"), exchanges.ScramBroker(stored, hashlib.sha512))

        await authenticate(b"old")
        with pytest.raises(kiel.AuthenticationError):
            await authenticate(b"new")
        passwords.append("new")
        await authenticate(b"new")

    asyncio.run(scenario())


# The FastAPI pattern of docs/integration.rst, with a consume loop
LIFESPAN = """
@contextlib.asynccontextmanager
async def lifespan(app):
    consumer = kiel.ManagedConsumer(
        "localhost:9092", "billing", ["orders"], connect_in_background=True
    )

    def stop_server(_):
        if not consumer.closing:  # the consume loop has failed
            signal.raise_signal(signal.SIGTERM)

    async with consumer:
        billing = kiel.consume_until_closed(consumer, "orders", bill)
        billing.add_done_callback(stop_server)
        yield {"consumer": consumer}  # request.state.consumer
        await kiel.shut_down(consumer, billing)
"""


def test_lifespan_finishes_and_commits_the_running_record_each_time(application, kiel_cluster):
    started = []
    state = {}

    async def bill(order):
        started.append(order["number"])
        await until(lambda: "shutting down" in check_health([state["consumer"]])["problems"])
        await asyncio.sleep(0.05)
        application.handle(order)

    async def scenario(number):
        names = await application.run_block(LIFESPAN, contextlib=contextlib, bill=bill)
        async with names["lifespan"](None) as yielded:
            state.update(yielded)
            await state["consumer"].wait_until_ready()
            kiel_cluster.produce("orders", {"number": number})
            await until(lambda: number in started)
        async with kiel.Admin(application.brokers) as admin:
            return await admin.committed("billing")

    for number in range(2):
        assert asyncio.run(scenario(number)) == {"orders": {0: number + 1}}
    assert application.handled == [0, 1]


@with_blocks("docs/security.rst", "sasl.GSSAPI")
def test_kerberos_example_runs_without_errors(application, code):
    pytest.importorskip("gssapi")
    asyncio.run(application.run_block(code[0], sasl=sasl))


@with_blocks("docs/troubleshooting.rst", "logging.basicConfig")
def test_logging_example_prints_kiel_info_messages(code, tmp_path):
    program = "%s\nlogging.getLogger('kiel.clients').info('joined')\n" % code[0]
    result = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True)
    assert result.stderr.endswith(" INFO kiel.clients: joined\n")


@with_blocks("docs/admin.rst", "async with kiel.Admin", "except kiel.AdminError", "reset_offsets")
def test_admin_examples_create_topics_and_reset_offsets(kafka, capsys, monkeypatch, code):
    # The first example describes a topic that it has just created, and a busy broker's metadata can lag.
    monkeypatch.setattr("kiel.clients.admin.request_router.UNKNOWN_SECONDS", 60)
    application = Application(kafka.bootstrap)

    async def scenario():
        await application.run_block(code[0])
        async with kiel.Admin(kafka.bootstrap) as admin:
            await application.run_block(code[1], admin=admin)
            wait_for_partitions([kafka.port(1)], "orders", 3)
            await admin.reset_offsets("billing", "orders", to=0)
            await application.run_block(code[2], admin=admin, datetime=datetime)
            # The billing example uses the same group on this broker.
            assert await admin.committed("billing", "orders") == {"orders": {0: 0, 1: 0, 2: 0}}

    asyncio.run(scenario())
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "1" and "visits visits: TOPIC_ALREADY_EXISTS" in lines[1] and lines[2] == "orders created"


@with_blocks("docs/groups.rst", "pause_group")
def test_pause_example_resumes_the_group_after_a_failure(application, kiel_cluster, kiel_zookeeper, logbook, code):
    servers = {"brokers": kiel_cluster.brokers, "zk_hosts": kiel_zookeeper.hosts}

    async def scenario():
        async with kiel.GroupedConsumer(group="billing", topics=["orders"], **servers) as consumer:

            async def migrate_database():
                raise OSError(consumer.health()["state"])

            async with kiel.Admin(**servers) as admin:
                with pytest.raises(OSError, match="paused"):
                    await application.run_block(code[0], admin=admin, migrate_database=migrate_database)
                assert not await admin.resume_group("billing")

    asyncio.run(scenario())
    logbook.expect("group billing is paused")
