"""Every block of Python in the README and the manual, run as it stands there."""

import asyncio
import datetime
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import types

import pytest
from tornado import httpclient, httpserver
from tornado.testing import bind_unused_port

import kiel
from kiel import sasl
from tests.docs import blocks
from tests.docs.application import Application, Enough
from tests.docs.web_application import WebApplication
from tests.support.admin import wait_for_partitions
from tests.support.admin_calls import eventually
from tests.support.certificates import Authority

PAGES = ["README.md"] + sorted(
    "docs/" + name for name in os.listdir(os.path.join(blocks.ROOT, "docs")) if name.endswith(".rst")
)
# The page of each block that a test below plays, with a text that no other block there has.
PLAYED = {("README.md", "EmbeddedCluster"), ("docs/quickstart.rst", "asyncio.run")}  # by test_start_py3.py
PLAYED.update(("docs/transactions.rst", text) for text in blocks.TRANSACTIONS)  # by test_transactions_py3.py
PLAYED.update(("docs/web.rst", text) for text in blocks.WEB)  # by test_web_py3.py
PLAYED.update(("docs/metrics.rst", text) for text in blocks.METRICS)  # by test_metrics_py3.py
PLAYED.update(("docs/tracing.rst", text) for text in blocks.TRACING)  # by test_tracing_py3.py
PLAYED.update(("docs/integration.rst", text) for text in ("def store_next", "def poll"))  # by test_child_tasks_py3.py
PLAYED.add(("README.md", "run_until_stopped"))  # by test_readme_service_py3.py
PLAYED.add(("docs/share_groups.rst", ""))  # by test_share_groups_py3.py
PLAYED.add(("docs/blocking.rst", "Celery("))  # by tests/blocking/test_workers_py3.py
PLAYED.add(("docs/testing.rst", ""))  # every block, by test_testing_py3.py
PLAYED.add(("docs/schemas.rst", ""))  # every block, by test_schemas_py3.py

# Run by tests/kafka/test_original_api.py and tests/clients/test_original_arguments.py
PLAYED.update(("docs/extending.rst", text) for text in ("Locating", "ThrottleAware", "copartition", "Failover"))
PLAYED.add(("docs/extending.rst", "ShardConsumer"))  # by tests/clients/test_standalone_steps.py

# Run by tests/kafka/test_hosted_py3.py
PLAYED.update(("docs/hosted.rst", text) for text in ("properties.load", "api_key", "MskIam", "$ConnectionString"))
PLAYED.update(("docs/hosted.rst", text) for text in ("service.cert", "tunnels"))

# What a column of the manual shows without scrolling
WIDTH = 88

pytestmark = pytest.mark.embedded


def plays(page, *texts):
    """Hand a test the blocks of that page that have these texts."""
    found = [[block for block in blocks.python(page) if text in block] for text in texts]
    PLAYED.update((page, text) for text in texts)
    return pytest.mark.parametrize("code", [[block for (block,) in found]], ids=[page])


def test_every_block_is_played():
    for page in PAGES:
        for block in blocks.python(page):
            assert len([text for where, text in PLAYED if where == page and text in block]) == 1, (page, block)
            assert max(map(len, block.splitlines())) <= WIDTH, (page, block)


@pytest.fixture
def application(kiel_cluster):
    for topic in "events", "orders":
        kiel_cluster.create_topic(topic)
    return Application(kiel_cluster.brokers)


@plays("docs/consuming.rst", "while serving:\n    for")
def test_consuming(application, code):
    async def scene():
        async with application.sending("events"):
            await application.play(code[0])

    asyncio.run(scene())
    assert application.has_handled_each_once()


@plays("docs/groups.rst", "while serving:")
def test_a_member(application, code):
    async def scene():
        async with application.sending("orders"):
            await application.play(code[0])

    asyncio.run(scene())
    assert application.has_handled_each_once()


@plays("docs/migration.rst", "async def send(")
def test_send_applies_backpressure(application, code):
    async def scene():
        send = (await application.play(code[0].replace("10000", "10")))["send"]
        async with kiel.Producer(application.brokers) as producer:

            async def one(number):
                acknowledged = await send(producer, "events", number)
                return producer.unsent_count, await acknowledged

            return await asyncio.gather(*map(one, range(100)))

    counts, results = zip(*asyncio.run(scene()))
    assert max(counts) == 10 and len({(each.partition, each.offset) for each in results}) == 100


@plays("docs/group_protocols.rst", "while serving:")
def test_auto_selects_the_consumer_protocol(application, code, caplog):
    test_a_member(application, code)
    assert "using the consumer group protocol" in caplog.text


@plays("docs/processing.rst", "charge(record.value)")
def test_a_handler_for_each_record(application, kiel_cluster, code):
    kiel_cluster.create_topic("dlq.billing.orders")
    done = None

    async def charge(order):
        application.handle(order)
        if not application:
            done.set()

    async def scene():
        nonlocal done
        done = asyncio.Event()
        async with application.sending("orders"):
            await application.play(code[0], charge=charge, serve=done.wait)

    asyncio.run(scene())
    assert application.has_handled_each_once()


@plays("docs/processing.rst", "batch_size=500")
def test_a_handler_of_lists(application, kiel_cluster, code):
    kiel_cluster.create_topic("dlq.storing.orders")

    class Database:
        async def insert_many(self, orders):
            for order in orders:
                application.handle(order)
            if not application:
                asyncio.ensure_future(consumer.close())

    async def scene():
        nonlocal consumer
        consumer = kiel.ManagedConsumer(application.brokers, "storing", ["orders"])
        async with application.sending("orders"):
            await application.play(code[0], consumer=consumer, database=Database())

    consumer = None
    asyncio.run(scene())
    assert application.has_handled_each_once()


@plays("docs/consuming.rst", "async with kiel.SingleConsumer")
def test_records(application, code):
    def handle(record):
        application.handle(record)
        if not application:
            raise Enough()

    async def scene():
        async with application.sending("events"):
            with pytest.raises(Enough):
                await application.play(code[0], handle=handle)
            assert application.has_handled_each_once()

    asyncio.run(scene())


@plays("docs/consuming.rst", "give_back")
def test_a_handler_that_fails(application, code, caplog):
    failures = [IOError("the database is away")]

    async def handle(event):
        if len(application.handled) == 1 and failures:
            raise failures.pop()
        application.handle(event)

    async def scene():
        async with application.sending("events"), kiel.SingleConsumer(application.brokers) as consumer:
            await application.play(code[0], consumer=consumer, handle=handle)

    asyncio.run(scene())
    assert application.has_handled_each_once()
    assert "retrying the rest of the batch" in caplog.text


@plays("README.md", "class Orders")
def test_readme_handler_serves_concurrent_requests(application, code):
    async def scene():
        site = await (await application.play(code[0]))["make_application"](application.brokers)
        listener, port = bind_unused_port()
        server = httpserver.HTTPServer(site)
        server.add_socket(listener)
        client = httpclient.AsyncHTTPClient()
        url = "http://127.0.0.1:%d/orders" % port
        numbers = []
        async with application.sending("orders"):
            while len(numbers) < 3:
                for response in await asyncio.gather(client.fetch(url), client.fetch(url)):
                    numbers += [order["number"] for order in json.loads(response.body)["orders"]]
        server.stop()
        await server.close_all_connections()
        await site.settings["consumer"].close()
        assert sorted(numbers) == list(range(min(numbers), max(numbers) + 1))

    asyncio.run(scene())


@plays("README.md", "def active_standby")
def test_readme_allocator(application, code):
    allocator = asyncio.run(application.play(code[0]))["active_standby"]
    assert allocator(["a", "b"], ["orders:0", "orders:1"]) == {"a": {"orders": [0, 1]}, "b": {}}


@plays("docs/offsets.rst", "commit_offsets()")
def test_manual_commit_includes_last_batch(application, code):
    async def scene():
        async with application.sending("orders"):
            await application.play(code[0], handle=application.handled.append)
        async with kiel.Admin(application.brokers) as admin:
            committed = await admin.committed("billing", "orders")
        assert committed == {"orders": {0: application.handled[-1]["number"] + 1}}

    asyncio.run(scene())


@plays("docs/integration.rst", "FastAPI(")
def test_fastapi_produces_and_processes(application, kiel_cluster, code):
    kiel_cluster.create_topic("dlq.billing.orders")

    async def request(app, method, path, query=b""):
        sent = asyncio.Queue()
        scope = {"type": "http", "method": method, "path": path, "query_string": query, "headers": []}
        await app(scope, asyncio.Queue().get, sent.put)
        return (await sent.get())["status"], json.loads((await sent.get())["body"])

    async def scene():
        billed = asyncio.Queue()
        app = (await application.play(code[0], print=lambda _, order: billed.put_nowait(order)))["app"]
        async with app.router.lifespan_context(app):
            assert await request(app, "POST", "/orders", b"item=book") == (200, {"partition": 0, "offset": 0})
            assert await billed.get() == {"item": "book"}
            assert (await request(app, "GET", "/health"))[0] == 200
        assert (await request(app, "GET", "/health"))[0] == 503

    asyncio.run(scene())


@plays("docs/tables.rst", "kiel.Table(", "until=consumer.END")
def test_table_and_read_to_end(application, kiel_cluster, code):
    kiel_cluster.create_topic("prices")
    for block, printed in zip(code, ["4 None 1\n", "b'tea' 4\n"]):
        program = block.replace("localhost:9092", application.brokers[0])
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
        assert (done.stdout, done.stderr) == (printed, "")


@plays("docs/blocking.rst", ".result()")
def test_blocking_producer(application, code):
    program = code[0].replace("localhost:9092", application.brokers[0])
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("0 0\n", "")


@plays("docs/quickstart.rst", "gen.coroutine")
def test_coroutines_of_tornado(application, code):
    async def scene():
        async with kiel.Producer(application.brokers) as producer:
            await producer.produce("orders", {"number": 1})
        names = await application.play(code[0])
        assert await eventually(lambda: names["first_orders"](application.brokers), bool) == [{"number": 1}]

    asyncio.run(scene())


@plays("docs/producing.rst", "producer.produce(", "produce_many")
def test_producing(application, code, capsys):
    async def scene():
        await application.play(code[0])
        assert capsys.readouterr().out == "0 0\n"
        async with kiel.Producer(application.brokers) as producer:
            names = await application.play(code[1], producer=producer, source=range(5))
            assert names["count"] == 5

    asyncio.run(scene())


@plays("docs/offsets.rst", "class Totals")
def test_offsets_in_external_store(application, code):
    class Store(object):
        total = 0

        async def next_offset(self, place):
            return 0

        async def add(self, place, amount, offset):
            self.total += amount
            self.saved = place, self.total, offset + 1
            if offset == 3:
                raise Enough()

    async def scene():
        store = Store()
        totals = (await application.play(code[0]))["Totals"](application.brokers, store)
        async with kiel.Producer(application.brokers) as producer:
            for number in range(4):
                await producer.produce("orders", {"total": number})
        with pytest.raises(Enough):
            await asyncio.wait_for(totals.run(), 30)
        await totals.consumer.close()
        assert store.saved == (("orders", 0), 6, 4)

    asyncio.run(scene())


@plays("docs/zookeeper.rst", "while serving:", "def by_host", "make_digest_acl", "kiel.PartitionAllocator")
def test_groups_by_way_of_zookeeper(application, zookeeper, code):
    application.zookeeper = zookeeper.address

    async def scene():
        async with application.sending("orders"):
            await application.play(code[0])
        names = await application.play(code[1])
        partitions = ["orders:%d" % number for number in range(4)]
        shares = names["by_host"](["m1@one:5", "m2@one:6", "m3@two:7"], partitions)
        assert shares == {"m1@one:5": {"orders": [0]}, "m2@one:6": {"orders": [2]}, "m3@two:7": {"orders": [1, 3]}}
        options = (await application.play(code[2]))["zk_options"]
        kiel.GroupedConsumer(application.brokers, "billing", application.zookeeper, zk_options=options)
        names = await application.play(code[3], reschedule=lambda: None)
        assert names["allocator"].allocation == {"sites": list(range(16))}
        await names["allocator"].stop()

    asyncio.run(scene())
    assert application.has_handled_each_once()


@plays("docs/security.rst", '9093", ssl_options=True', "keyfile", "key_password", "sasl.Plain", "def token")
def test_security(application, code, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    authority = Authority(str(tmp_path), "ca")

    def issue(password=None):
        shutil.copy(authority.issue("client", password=password), "client.key")

    class AsyncHTTPClient(object):
        async def fetch(self, url, method, body):
            return types.SimpleNamespace(body=json.dumps({"access_token": "of " + body}))

    async def scene():
        issue()
        await application.play(code[0])
        await application.play(code[1])
        issue(password=b"secret")
        await application.play(code[2], ssl=ssl, key_password=b"secret")
        await application.play(code[3], password="secret")
        names = dict(json=json, sasl=sasl, credentials="billing", AsyncHTTPClient=AsyncHTTPClient)
        names = await application.play(code[4], **names)
        assert await names["token"]() == "of billing"

    asyncio.run(scene())


@plays("docs/security.rst", "sasl.GSSAPI")
def test_kerberos(application, code):
    pytest.importorskip("gssapi")
    asyncio.run(application.play(code[0], sasl=sasl))


@plays("docs/troubleshooting.rst", "logging.basicConfig")
def test_logging(code, tmp_path):
    program = "%s\nlogging.getLogger('kiel.clients').info('joined')\n" % code[0]
    said = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True)
    assert said.stderr.endswith(" INFO kiel.clients: joined\n")


@plays("docs/integration.rst", "web.Application")
def test_a_worker_beside_a_web_application(kiel_cluster, code):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)

    async def scene(application):
        await application.until(lambda: application.ask("/health/alive"))
        assert await application.ask("/orders", "item=book") == {"partition": 0, "offset": 0}

        async def has_begun():
            consumers = (await application.ask("/health/alive"))["consumers"]  # none before it is connected
            return any(each["processing"]["running"] for each in consumers) or "billed" in application.log()

        await application.until(has_begun)

    application = WebApplication(code[0], kiel_cluster.brokers[0])
    try:
        asyncio.run(scene(application))
        assert application.stop(signal.SIGTERM) == 0
        assert application.log() == "billed: {'item': 'book'}\n"
    finally:
        application.close()


@plays("docs/integration.rst", "web.Application")
def test_a_web_application_ends_with_its_worker(kiel_cluster, code):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)

    async def scene(application):
        async def has_ended():
            return not application.running

        async def has_billed():
            return "billed" in application.log()

        await application.until(lambda: application.ask("/health/alive"))
        await application.ask("/orders", "item=book")
        await application.until(has_billed)
        kiel_cluster.push_errors("fetch", ["TOPIC_AUTHORIZATION_FAILED"] * 10)
        await application.until(has_ended)

    application = WebApplication(code[0], kiel_cluster.brokers[0])
    try:
        asyncio.run(scene(application))
        assert application.stop() == 1
        assert application.log().splitlines()[-1].startswith("kiel.exc.AuthorizationError: ")
    finally:
        application.close()


@plays("docs/admin.rst", "async with kiel.Admin", "except kiel.AdminError", "reset_offsets")
def test_an_admin(kafka, capsys, monkeypatch, code):
    # The first example describes a topic that it has just created, which a busy broker learns of late.
    monkeypatch.setattr("kiel.clients.admin.routing.UNKNOWN_SECONDS", 60)
    application = Application(kafka.bootstrap)

    async def scene():
        await application.play(code[0])
        async with kiel.Admin(kafka.bootstrap) as admin:
            await application.play(code[1], admin=admin)
            wait_for_partitions([kafka.port(1)], "orders", 3)
            await admin.reset_offsets("billing", "orders", to=0)
            await application.play(code[2], admin=admin, datetime=datetime)
            # The billing example uses the same group on this broker.
            assert await admin.committed("billing", "orders") == {"orders": {0: 0, 1: 0, 2: 0}}

    asyncio.run(scene())
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "1" and "visits visits: TOPIC_ALREADY_EXISTS" in lines[1] and lines[2] == "orders created"
