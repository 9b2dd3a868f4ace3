"""Producing from handlers: where there is no room for a record, the answer says when to come again."""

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


async def on_a_cluster(scene):
    with ScriptedCluster() as cluster:
        cluster.topics["t"] = {0: 1}
        await scene(cluster)


def test_full_buffer_responds_with_503(logbook):
    async def scene(cluster):
        async with kiel.Producer(cluster.addresses, bytes, buffer_bytes=20000) as producer:
            await producer.produce("t", b"first")
            cluster.brokers[0].on("produce", Never())
            listener, port = bind_unused_port()
            server = HTTPServer(web.Application([("/", Orders)], producer=producer))
            server.add_socket(listener)
            fetch = httpclient.AsyncHTTPClient().fetch
            sent = dict(method="POST", body=b"x" * 2000, raise_error=False)
            answers = [await fetch("http://127.0.0.1:%d/" % port, **sent) for _ in range(20)]
            server.stop()
            codes = [answer.code for answer in answers]
            assert codes == sorted(codes) and set(codes) == {200, 503}
            assert answers[-1].headers["Retry-After"] == "7" and answers[-1].body == b"a page of its own"
            with pytest.raises(kiel.BufferFullError, match="buffer_bytes=20000"):
                producer.try_produce("t", b"x")
            cluster.brokers[0].on("produce", None)
            cluster.brokers[0].disconnect()
            assert (await producer.produce("t", b"last")).offset == codes.count(200) + 1
            assert producer.try_produce("t", b"x") is not None

    asyncio.run(on_a_cluster(scene))
    logbook.expect("503 POST")


def test_records_awaiting_metadata_fill_buffer(logbook):
    async def scene(cluster):
        producer = kiel.Producer(cluster.addresses, buffer_bytes=20000)
        await producer.connect()
        taken = []
        with pytest.raises(kiel.BufferFullError):
            while len(taken) < 100:
                taken.append(producer.try_produce("unheard-of", "x" * 1000))
        assert 10 < len(taken) < 30
        with pytest.raises(kiel.DeadlineError):
            await producer.close(timeout_ms=0)
        assert not producer.unsent_count

    asyncio.run(on_a_cluster(scene))
    logbook.expect("unheard-of")
