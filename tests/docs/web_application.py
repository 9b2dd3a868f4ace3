"""A program of the manual that is a web application, as a process of its own."""

import asyncio
import json
import sys

from tornado import httpclient

from tests.support import process
from tests.support.kafka import free_ports


class WebApplication(process.Server):
    """It serves at a port of its own."""

    def __init__(self, code, broker):
        super().__init__("web-application-")
        (port,) = free_ports(1)
        self.url = "http://127.0.0.1:%d" % port
        assert "localhost:9092" in code and "listen(8888)" in code
        code = code.replace("localhost:9092", broker).replace("listen(8888)", 'listen(%d, "127.0.0.1")' % port)
        self.start([sys.executable, "-u", "-W", "always", "-c", code])

    def log(self):
        return process.without_stall_warnings(super().log())

    async def until(self, condition):
        async def look():
            while not await condition():
                await asyncio.sleep(0.02)

        await asyncio.wait_for(look(), 60)

    async def ask(self, path, body=None):
        """The answer's JSON; None where nobody listens."""
        client = httpclient.AsyncHTTPClient()
        try:
            answer = await client.fetch(self.url + path, method="POST" if body else "GET", body=body)
        except ConnectionRefusedError:
            return None
        return json.loads(answer.body)
