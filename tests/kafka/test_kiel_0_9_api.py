"""Programs in the style of kiel 0.9, and the examples of docs/extending.rst, on real Kafka and ZooKeeper."""

import json
import uuid

import pytest
from tornado import gen, httpclient, httpserver, testing, web

from kiel import clients, constants, exc
from tests.docs import blocks
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS


@pytest.fixture
def examples():
    return blocks.namespace("docs/extending.rst")


def new_topic(kafka):
    name = "original-" + uuid.uuid4().hex
    kafka.create_topic(name, partitions=4)
    return name


class Orders(web.RequestHandler):
    @gen.coroutine
    def post(self, number):
        yield self.settings["producer"].produce(self.settings["topic"], {"number": int(number)})

    @gen.coroutine
    def get(self, member):
        consumer = self.settings["consumers"][int(member)]
        orders = yield consumer.consume(self.settings["topic"])
        self.write(json.dumps([order["number"] for order in orders]))


@pytest.mark.parametrize("compression", [constants.GZIP, constants.SNAPPY])
@on_loop(timeout=100)
def test_modulo_producer_feeds_two_grouped_consumers_in_a_web_application(kafka, zookeeper, compression):
    topic = new_topic(kafka)

    def uneven_allocator(members, partitions):
        assignment = {member: {topic: []} for member in members}
        for number in range(len(partitions)):
            assignment[members[-1 if number else 0]][topic].append(number)
        return assignment

    producer = clients.Producer(
        kafka.bootstrap,
        key_maker=lambda order: order["number"],
        compression=compression,
        batch_size=0,
        partitioner=lambda key, partitions: partitions[key % len(partitions)],
    )
    options = dict(topics=[topic], autocommit=False, auto_offset_reset="earliest", allocator_fn=uneven_allocator)
    options["zk_session_timeout_ms"] = LONG_SESSION_MS
    consumers = [clients.GroupedConsumer(kafka.bootstrap, topic, [zookeeper.address], **options) for _ in range(2)]
    consumers.sort(key=lambda consumer: consumer.name)
    application = web.Application([(r"/(\d+)", Orders)], producer=producer, consumers=consumers, topic=topic)
    server = httpserver.HTTPServer(application)
    browser = httpclient.AsyncHTTPClient(force_instance=True)
    listener, port = testing.bind_unused_port()
    server.add_socket(listener)
    try:
        yield [client.connect() for client in [producer] + consumers]
        yield until(lambda: [each.allocation for each in consumers] == [{topic: [0]}, {topic: [1, 2, 3]}])
        for number in range(20):
            yield browser.fetch("http://127.0.0.1:%d/%d" % (port, number), method="POST", body="")
        for member, expected in enumerate([[0, 4, 8, 12, 16], [number for number in range(20) if number % 4]]):
            received = []
            while len(received) < len(expected):
                response = yield browser.fetch("http://127.0.0.1:%d/%d" % (port, member))
                received += json.loads(response.body.decode("ascii"))
            assert sorted(received) == expected
            consumers[member].acknowledge()
            yield consumers[member].commit_offsets("some text")
        assert (yield consumers[0].committed(topic)) == {0: 5, 1: 5, 2: 5, 3: 5}
    finally:
        server.stop()
        browser.close()
        yield [client.close() for client in [producer] + consumers]


@on_loop(timeout=60)
def test_consumer_subclass_sends_custom_find_coordinator_request(kafka, examples):
    consumer = yield connected(examples["LocatingConsumer"](kafka.bootstrap))
    found = None
    while found is None:
        try:
            found = yield consumer.find_coordinator("any")
        except exc.BrokerError as error:
            # The first lookup creates the offsets topic.
            assert error.retriable
    assert [found] == list(consumer.cluster) == [1]
    yield consumer.close()


def copartition(members, partitions):
    assignment = {member: {} for member in members}
    for partition in partitions:
        topic, number = partition.rsplit(":", 1)
        member = members[int(number) % len(members)]
        assignment[member].setdefault(topic, []).append(int(number))
    return assignment


@on_loop(timeout=60)
def test_custom_allocator_copartitions_two_topics(kafka, zookeeper):
    topics = [new_topic(kafka), new_topic(kafka)]
    consumers = [
        clients.GroupedConsumer(kafka.bootstrap, "joiners", zookeeper.address, topics=topics, allocator_fn=copartition)
        for _ in "ab"
    ]
    yield [connected(each) for each in consumers]
    consumers.sort(key=lambda consumer: consumer.name)
    expected = [dict.fromkeys(topics, [0, 2]), dict.fromkeys(topics, [1, 3])]
    yield until(lambda: [each.allocation for each in consumers] == expected)
    yield [each.close() for each in consumers]


@on_loop(timeout=60)
def test_custom_assignor_example_fails_over_to_standby(kafka, examples):
    topic = new_topic(kafka)
    consumers = yield [connected(examples["make_standby"](kafka.bootstrap, [topic])) for _ in "ab"]
    apps = [App(consumer, topic) for consumer in consumers]
    yield until(lambda: all(each.health()["state"] == "stable" for each in consumers))
    yield until(lambda: sorted(len(app.share) for app in apps) == [0, 4])
    standby, active = sorted(apps, key=lambda app: len(app.share))
    yield active.stop()
    yield until(lambda: len(standby.share) == 4)
    yield standby.stop()
