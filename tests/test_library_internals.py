"""kiel's dependencies on the internals of asyncio, Tornado and OpenTelemetry, as listed in kiel/INFERENCES.md.

Each is checked against the installed library. Its fallback is checked with the dependency removed.
"""

import asyncio
import concurrent.futures
import contextlib
import sys

import pytest
from opentelemetry import context
from tornado import gen, httpclient, httpserver, testing, web

import kiel
from kiel import tracing
from kiel.runtime import callback_scope, exit_hooks, loop_affinity
from kiel.runtime.log_once import LogOnce
from kiel.share import processing
from kiel.shutdown.active_requests import ActiveRequests
from kiel.web import TopicStream, TopicStreamHandler
from tests.support.asyncio_loop import async_test
from tests.support.hidden_attributes import hidden_from_kiel
from tests.support.waiting import until

ORIGIN = "https://app.example"


@contextlib.asynccontextmanager
async def serving(handler, **arguments):
    """Yield an HTTPServer for the handler, and its URL."""
    listener, port = testing.bind_unused_port()
    server = httpserver.HTTPServer(web.Application([("/", handler, arguments)]))
    server.add_socket(listener)
    try:
        yield server, "http://127.0.0.1:%d/" % port
    finally:
        server.stop()
        await server.close_all_connections()


class Hello(web.RequestHandler):
    def get(self):
        self.finish("hello")


def test_running_loop_is_none_outside_an_event_loop():
    async def main():
        assert loop_affinity.running() is asyncio.get_running_loop()

    asyncio.run(main())
    assert loop_affinity.running() is None


def test_loop_affinity_rejects_another_thread():
    async def main():
        with concurrent.futures.ThreadPoolExecutor() as pool:
            home = loop_affinity.LoopAffinity()
            assert home.is_mine() and not pool.submit(home.is_mine).result()

    asyncio.run(main())


@async_test
async def test_resumed_tornado_coroutine_is_recognized_by_its_runners_frame():
    seen = []

    @gen.coroutine
    def note():
        seen.append(callback_scope.is_plain_callback())
        yield gen.moment
        seen.append(callback_scope.is_plain_callback())
        yield gen.sleep(0.001)
        seen.append(callback_scope.is_plain_callback())

    asyncio.get_running_loop().call_soon(note)
    await until(lambda: len(seen) == 3)
    assert seen == [True, False, False]


def test_asyncio_run_awaits_aclose_of_an_object_that_is_not_a_generator():
    calls = []

    async def before_loop_closes():
        calls.append("closed")

    hooks = exit_hooks.ExitHooks(before_loop_closes, lambda: None)

    async def main():
        hooks.register()
        hooks.unregister()

    asyncio.run(main())
    assert calls == ["closed"]


@async_test
async def test_producer_works_and_warns_if_the_generator_hook_rejects_it(kiel_cluster, monkeypatch, logbook):
    monkeypatch.setattr(exit_hooks, "_log_once", LogOnce(exit_hooks.log))
    register = sys.get_asyncgen_hooks().firstiter
    sys.set_asyncgen_hooks(firstiter=lambda generator: generator.ag_code and register(generator))
    async with kiel.Producer(kiel_cluster.brokers) as producer:
        await producer.produce("events", 1)
    assert kiel_cluster.values("events") == [1]
    logbook.expect("close() every client")


@pytest.mark.parametrize("has_size, expected", [(True, 3), (False, 8)])
def test_share_concurrency_is_limited_to_the_executors_threads_if_it_exposes_them(has_size, expected):
    consumer = kiel.ShareConsumer("localhost", "workers", ["jobs"])
    with concurrent.futures.ThreadPoolExecutor(3) if has_size else concurrent.futures.Executor() as executor:
        assert processing._validate(consumer, {"concurrency": 8, "executor": executor}).concurrency == expected


@async_test
async def test_tornado_exposes_whether_a_keep_alive_connection_is_idle():
    # tests/web/test_shutdown.py checks the fallback.
    async with serving(Hello) as (server, url):
        reader, writer = await asyncio.open_connection("127.0.0.1", int(url.split(":")[2].rstrip("/")))
        with contextlib.closing(writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            await reader.readuntil(b"hello")
            assert len(server._connections) == 1
            await until(lambda: len(ActiveRequests(server)) == 0)


@async_test
async def test_tornado_handler_has_finished_flag_and_headers():
    seen = []

    class Inspecting(web.RequestHandler):
        def get(self):
            self.set_header("Vary", "Origin")
            seen.extend([self._finished, "Vary" in self._headers])
            self.finish()
            seen.append(self._finished)

    async with serving(Inspecting) as (_, url):
        await httpclient.AsyncHTTPClient().fetch(url)
    assert seen == [False, True, True]


@async_test
async def test_stream_request_fails_without_tornados_finished_flag(kiel_cluster, logbook):
    kiel_cluster.produce("events", "secret")

    class Handler(TopicStreamHandler):
        _finished = hidden_from_kiel("_finished")

    async with TopicStream(kiel_cluster.brokers, "events") as stream, serving(Handler, stream=stream) as (_, url):
        response = await httpclient.AsyncHTTPClient().fetch(url, raise_error=False)
    assert response.code == 500 and b"secret" not in response.body
    logbook.expect("Uncaught exception")
    logbook.expect("500 GET")


@async_test
async def test_allowed_origin_gets_cors_headers_without_tornados_headers_attribute(kiel_cluster):
    kiel_cluster.create_topic("events")

    class Handler(TopicStreamHandler):
        _headers = hidden_from_kiel("_headers")

        def check_origin(self, origin):
            return origin == ORIGIN

    async with TopicStream(kiel_cluster.brokers, "events") as stream, serving(Handler, stream=stream) as (_, url):
        response = await httpclient.AsyncHTTPClient().fetch(url, method="OPTIONS", headers={"Origin": ORIGIN})
    assert response.headers["Access-Control-Allow-Origin"] == ORIGIN


@pytest.mark.parametrize("has_key", [True, False])
def test_suppressed_instrumentation_is_recognized_only_with_opentelemetrys_key(has_key, monkeypatch):
    token = context.attach(context.set_value(context._SUPPRESS_INSTRUMENTATION_KEY, True))
    try:
        if not has_key:
            monkeypatch.delattr(context, "_SUPPRESS_INSTRUMENTATION_KEY")
        assert tracing.is_suppressed() is has_key
    finally:
        context.detach(token)
