"""With no settings, a new service on three real brokers handles every order that it accepts, from its first moment."""

import asyncio
import re
import sys

import pytest
from tornado import gen, httpclient

import kiel
from tests.docs import blocks
from tests.support import process, shop_example
from tests.support.kafka import KafkaServers, free_ports
from tests.support.loop import on_loop
from tests.support.old_kafka import PARTITIONS, three_old_brokers
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(400)]

TOPICS = "readme-orders", "orders", "invoices", "busy", "idle"


@pytest.fixture(scope="module", params=["0.9.0.1", "4.4.0"])
def servers(request):
    """Yield (brokers, zk_hosts). The programs' topic and group names are fixed, so they get their own servers."""
    with ZooKeeperServer() as zookeeper:
        if request.param == "0.9.0.1":
            with three_old_brokers(request.param, zookeeper.address, {}, TOPICS) as brokers:
                yield [each.bootstrap[0] for each in brokers], zookeeper.address
            return
        with KafkaServers(request.param, brokers=3) as kafka:
            for topic in TOPICS:
                kafka.create_topic(topic, PARTITIONS, 3)
            yield kafka.bootstrap, zookeeper.address


@pytest.fixture
def service():
    server = process.Server("kiel-first-deploy-")
    yield server
    server.close()


@gen.coroutine
def place_orders(port, names):
    def order(name):
        url = "http://127.0.0.1:%d/orders" % port
        body = "id=%s&item=%s" % (name, name)
        return httpclient.AsyncHTTPClient().fetch(url, False, method="POST", body=body, follow_redirects=False)

    for name in names:
        response = yield until(lambda name=name: order(name), retry_on=ConnectionRefusedError)
        assert response.code < 400


@on_loop(timeout=200)
def test_readme_application_bills_every_order(servers, service):
    brokers, zk_hosts = servers
    (port,) = free_ports(1)
    (listing,) = [each for each in blocks.page("README.md").split("```") if "def bill(" in each]
    program = listing.partition("\n")[2].partition("with EmbeddedCluster()")[0].replace("8888", str(port))
    program += "ioloop.IOLoop.current().run_sync(lambda: main(%r, %r))" % (brokers, zk_hosts + "/readme")
    # Its orders have no id, so the shop would hold them on Kafka 0.9.
    program = program.replace('"billing"', '"readme"').replace('"orders"', '"readme-orders"')
    service.start([sys.executable, "-u", "-c", program])
    names = ["readme-%d" % number for number in range(50)]
    yield place_orders(port, names)
    yield until(lambda: set(names) <= set(re.findall(r"billed: (\S+)", service.log())), describe=service.log)


@on_loop(timeout=200)
def test_shop_bills_every_order(servers, service, tmp_path):
    brokers, zk_hosts = servers
    options = "--brokers", ",".join(brokers), "--zookeeper", zk_hosts, "--database", str(tmp_path / "orders.db")
    port = yield shop_example.start(service, shop_example.SERVE, *options)
    names = ["shop-%d" % number for number in range(50)]
    yield place_orders(port, names)
    for name in names:
        url = "http://127.0.0.1:%d/invoices/%s" % (port, name)
        yield until(
            lambda url=url: httpclient.AsyncHTTPClient().fetch(url, False),
            accept=lambda response: response.code == 200,
            describe=service.log,
        )


@gen.coroutine
def consume(consumer, topic, handled):
    while not consumer.closing:
        handled += yield consumer.consume(topic)


@pytest.mark.parametrize("kind", ["grouped", "managed"])
@on_loop(timeout=300)
def test_first_and_rolling_deploy_handle_each_order_once(servers, kind):
    brokers, zk_hosts = servers
    accepted = []
    handled = []

    async def start_member():
        if kind == "grouped":
            consumer = kiel.GroupedConsumer(brokers, kind, zk_hosts)
        else:
            consumer = kiel.ManagedConsumer(brokers, kind, ["busy", "idle"])
        await consumer.connect()
        return [consumer] + [consume(consumer, topic, handled) for topic in ("busy", "idle")]

    async def accept_orders(producer, count):
        for _ in range(count):
            order = "%s-%d" % (kind, len(accepted))
            await producer.produce("busy", order, key=order)
            accepted.append(order)

    async def scenario():
        async with kiel.Producer(brokers) as producer:
            old = await start_member()
            await accept_orders(producer, 200)
            new, _ = await asyncio.gather(start_member(), accept_orders(producer, 200))
            await asyncio.gather(kiel.shut_down(*old), accept_orders(producer, 200))
            await until(lambda: set(accepted) <= set(handled), 90)
            await kiel.shut_down(*new)

    yield scenario()
    assert sorted(each for each in handled if each.startswith(kind)) == sorted(accepted)
