"""Runs the examples of docs/web.rst and docs/streams.rst."""

import asyncio
import json

import pytest
from tornado import httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

import kiel
from kiel.web import HealthHandler, TopicStream, TopicStreamHandler
from tests.docs import blocks
from tests.docs.application import Application
from tests.docs.web_application import WebApplication
from tests.support.browser import browser
from tests.support.stream_clients import Page as EventSource
from tests.support.stream_clients import Site, run
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


def code(text):
    (found,) = [block for block in blocks.python("docs/web.rst") + blocks.python("docs/streams.rst") if text in block]
    return found


def test_topic_stream_example_sends_records_as_server_sent_events(kiel_cluster):
    kiel_cluster.create_topic("flights")
    site = WebApplication(code("PAGE"), kiel_cluster.brokers[0])

    async def visit():
        client = httpclient.AsyncHTTPClient()
        seen = asyncio.Event()
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            await producer.produce("flights", {"carrier": "UA"})

        async def is_serving():
            try:
                return b"textContent" in (await client.fetch(site.url)).body
            except OSError:
                return False

        def on_chunk(chunk):
            if b'data: {"carrier":"UA"}' in chunk:
                seen.set()

        async def read():
            # Like EventSource, reconnect if the response ends: the stream may not be loaded yet.
            while True:
                response = await client.fetch(site.url + "/flights", streaming_callback=on_chunk, request_timeout=120)
                if seen.is_set():
                    return response
                await asyncio.sleep(0.02)

        await until(is_serving, interval=0.02, describe=site.log)
        reading = asyncio.ensure_future(read())
        await asyncio.wait_for(seen.wait(), 60)
        # The stream ends with the application.
        code = await asyncio.get_running_loop().run_in_executor(None, site.stop)
        assert code == 0 and (await reading).code == 200

    try:
        asyncio.run(visit())
    finally:
        site.close()


def test_page_resumes_from_last_event_id_after_proxy_502():
    """A proxy responds with 502 while the application restarts."""
    last_event_ids = []

    class Page(web.RequestHandler):
        def get(self):
            self.write(code("PAGE").split('"""')[1])

    class Flights(web.RequestHandler):
        def get(self):
            last_event_ids.append(self.request.headers.get("Last-Event-ID") or self.get_query_argument("last"))
            if len(last_event_ids) == 2:
                self.set_status(502)
                return
            self.set_header("Content-Type", "text/event-stream")
            self.write("retry: 10\n\nid: %d.5\ndata: flight %d\n\n" % (len(last_event_ids), len(last_event_ids)))

    async def visit(window):
        listener, port = bind_unused_port()
        server = HTTPServer(web.Application([("/", Page), ("/flights", Flights)], log_function=lambda handler: None))
        server.add_socket(listener)
        await asyncio.get_running_loop().run_in_executor(None, window.get, "http://127.0.0.1:%d/" % port)
        await until(lambda: len(last_event_ids) > 3)
        server.stop()

    with browser() as window:
        asyncio.run(visit(window))
    assert last_event_ids[:4] == ["", "1.5", "1.5", "3.5"]


def test_per_user_feed_routes_by_key_and_ends_on_logout(kiel_cluster):
    kiel_cluster.create_topic("notifications")

    async def scenario():
        context = dict(TopicStream=TopicStream, TopicStreamHandler=TopicStreamHandler, brokers=kiel_cluster.brokers)
        names = await Application(kiel_cluster.brokers).run_block(
            code("def routing_keys") + code("def log_out"), **context
        )
        async with names["stream"] as stream, kiel.Producer(kiel_cluster.brokers) as producer:
            site = Site(stream, names["SessionFeed"], get_signed_cookie=lambda self, _: self.get_cookie("u").encode())
            ann = EventSource(site, Cookie="u=ann")
            bob = EventSource(site, Cookie="u=bob")
            await producer.produce("notifications", 1, key="ann")
            await ann.until(1)
            await until(lambda: bob.last)
            names["log_out"](b"ann")
            await ann.ended
            await producer.produce("notifications", 2, key="bob")
            await bob.until(1)
            assert (ann.data, bob.data) == (["1"], ["2"])

    run(scenario())


def test_authorization_example_refuses_anonymous_browsers_and_filters_records(kiel_cluster, logbook):
    kiel_cluster.create_topic("flights", 1)

    async def scenario():
        brokers = kiel_cluster.brokers
        names = await Application(brokers).run_block(code("MyFlights"), TopicStreamHandler=TopicStreamHandler)
        async with TopicStream(brokers, "flights") as stream, kiel.Producer(brokers) as producer:
            site = Site(stream, names["MyFlights"], get_signed_cookie=lambda self, name: self.get_cookie(name))
            site.address += "?carrier=UA"
            anonymous = EventSource(site)
            ann = EventSource(site, Cookie="user=ann")
            for carrier in "AA", "UA":
                await producer.produce("flights", {"carrier": carrier})
            await anonymous.ended
            await ann.until(1)
            assert anonymous.code == 403 and [json.loads(text) for text in ann.data] == [{"carrier": "UA"}]

    run(scenario())
    logbook.expect("403 GET")


def test_handler_examples_produce_orders_and_report_readiness(kiel_cluster):
    kiel_cluster.create_topic("orders")

    async def scenario():
        application = Application(kiel_cluster.brokers)
        names = await application.run_block(code("class Orders"))
        routes = [("/orders", names["Orders"])]
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            consumer = kiel.SingleConsumer(kiel_cluster.brokers)
            await consumer.connect()
            clients = dict(consumer=consumer, producer=producer)
            routes += (await application.run_block(code("health)"), HealthHandler=HealthHandler, **clients))["routes"]
            listener, port = bind_unused_port()
            server = HTTPServer(web.Application(routes, producer=producer))
            server.add_socket(listener)
            fetch = httpclient.AsyncHTTPClient().fetch
            url = "http://127.0.0.1:%d" % port
            assert (await fetch(url + "/orders", method="POST", body='{"item": "book"}')).code == 202
            values = []
            while not values:
                values = await consumer.consume("orders", start=consumer.BEGINNING)
            assert values == [{"item": "book"}]
            assert json.loads((await fetch(url + "/health/ready")).body) == {"status": "ok", "problems": []}
            server.stop()
            await consumer.close()

    asyncio.run(scenario())
