"""Runs a web application from the manual in a separate process."""

import json
import sys

from tornado import httpclient

from tests.support import process
from tests.support.kafka import free_ports


class WebApplication(process.Server):
    """Runs `code` on a free loopback port, connected to `broker`."""

    def __init__(self, code, broker, python=(sys.executable,)):
        super().__init__("web-application-")
        (port,) = free_ports(1)
        self.url = "http://127.0.0.1:%d" % port
        assert "localhost:9092" in code and "listen(8888)" in code
        code = code.replace("localhost:9092", broker).replace("listen(8888)", 'listen(%d, "127.0.0.1")' % port)
        self.start([*python, "-u", "-W", "always", "-c", code])

    def log(self):
        return process.without_stall_warnings(super().log())

    async def fetch_json(self, path, body=None):
        """Return the decoded JSON response, or None if the connection is refused."""
        client = httpclient.AsyncHTTPClient()
        try:
            response = await client.fetch(self.url + path, method="POST" if body else "GET", body=body)
        except ConnectionRefusedError:
            return None
        return json.loads(response.body)
