"""Closing a stream ends a healthy browser's response gracefully."""

import asyncio

from tornado import httpclient, httpserver, testing, web

from kiel.web import TopicStream, TopicStreamHandler


def test_close_right_after_a_write_completes_the_response(kiel_cluster):
    kiel_cluster.create_topic("events")

    async def main():
        closing = []

        class Closing(TopicStreamHandler):
            def send(self, *args):
                closing.append(asyncio.ensure_future(stream.close()))
                return super().send(*args)

        async with TopicStream(kiel_cluster.brokers, "events") as stream:
            listener, port = testing.bind_unused_port()
            server = httpserver.HTTPServer(web.Application([("/", Closing, {"stream": stream})]))
            server.add_socket(listener)
            try:
                response = await httpclient.AsyncHTTPClient().fetch("http://127.0.0.1:%d/" % port)
            finally:
                server.stop()
                await asyncio.gather(server.close_all_connections(), *closing)
        assert b"event: position" in response.body

    asyncio.run(main())
