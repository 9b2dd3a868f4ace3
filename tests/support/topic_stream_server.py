"""Streams a topic at /events, and reports its counts at /state.

    python -m tests.support.topic_stream_server BROKER TOPIC PORT

With ?user=NUMBER, a client receives only that user's records.
"""

import asyncio
import sys

from tornado import web

import kiel
from kiel.web import TopicStream, TopicStreamHandler


class Events(TopicStreamHandler):
    def routing_keys(self):
        return [int(each) for each in self.get_query_arguments("user")] or self.ALL_RECORDS


class State(web.RequestHandler):
    def get(self):
        stream = self.settings["stream"]
        consumed = sum(each["records"] for each in stream.metrics()["consumed"][stream.topic].values())
        self.write(dict(consumed=consumed, browsers=stream.spectator_count))


async def main(broker, topic, port):
    async with TopicStream([broker], topic, latest=0, route=lambda record: record.value["user"]) as stream:
        routes = [("/events", Events, {"stream": stream}), ("/state", State)]
        server = web.Application(routes, stream=stream, log_function=lambda handler: None).listen(port, "127.0.0.1")
        print("listening", flush=True)
        await kiel.run_until_stopped(server, stream)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
