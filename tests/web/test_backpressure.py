"""Backpressure in request handlers: when the producer's buffer is full, the response is 503 with Retry-After."""

import asyncio

import pytest
from tornado import httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

import kiel
from kiel.web import ProducingMixin
from tests.support.scripted import Never, ScriptedCluster


class Orders(ProducingMixin, web.RequestHandler):
    retry_after_seconds = 7

    def post(self):
        self.settings["producer"].try_produce("t", self.request.body)
        self.write("taken")

    def write_error(self, status_code, **kwargs):
        self.finish("a page of its own")


async def run_on_cluster(scenario):
    with ScriptedCluster() as cluster:
        cluster.topics["t"] = {0: 1}
        await scenario(cluster)


def test_full_buffer_responds_with_503(logbook):
    async def scenario(cluster):
        async with kiel.Producer(cluster.addresses, bytes, buffer_bytes=20000) as producer:
            await producer.produce("t", b"first")
            cluster.brokers[0].on("produce", Never())
            listener, port = bind_unused_port()
            server = HTTPServer(web.Application([("/", Orders)], producer=producer))
            server.add_socket(listener)
            fetch = httpclient.AsyncHTTPClient().fetch
            request_options = dict(method="POST", body=b"x" * 2000, raise_error=False)
            responses = [await fetch("http://127.0.0.1:%d/" % port, **request_options) for _ in range(20)]
            server.stop()
            codes = [response.code for response in responses]
            assert codes == sorted(codes) and set(codes) == {200, 503}
            assert responses[-1].headers["Retry-After"] == "7" and responses[-1].body == b"a page of its own"
            with pytest.raises(kiel.BufferFullError, match="buffer_bytes=20000"):
                producer.try_produce("t", b"x")
            cluster.brokers[0].on("produce", None)
            cluster.brokers[0].disconnect()
            assert (await producer.produce("t", b"last")).offset == codes.count(200) + 1
            assert producer.try_produce("t", b"x") is not None

    asyncio.run(run_on_cluster(scenario))
    logbook.expect("503 POST")


def test_records_awaiting_metadata_fill_buffer(logbook):
    async def scenario(cluster):
        producer = kiel.Producer(cluster.addresses, buffer_bytes=20000)
        await producer.connect()
        accepted = []
        with pytest.raises(kiel.BufferFullError):
            while len(accepted) < 100:
                accepted.append(producer.try_produce("unheard-of", "x" * 1000))
        assert 10 < len(accepted) < 30
        with pytest.raises(kiel.DeadlineError):
            await producer.close(timeout_ms=0)
        assert not producer.unsent_count

    asyncio.run(run_on_cluster(scenario))
    logbook.expect("unheard-of")
