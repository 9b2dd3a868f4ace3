"""A real HTTP proxy on loopback, which forwards only to the loopback servers that a test names."""

import os
import re
import shutil
from urllib.parse import urlsplit

from tests.support import needs, process
from tests.support.kafka import free_ports
from tests.support.waiting import block_until

CONFIG = """\
Listen 127.0.0.1
Allow 127.0.0.1
Port %d
Timeout 60
LogLevel Info
Filter "filter"
FilterURLs On
FilterDefaultDeny Yes
"""


class Tinyproxy:
    """Forwards to the servers of `urls`, and answers HTTP 403 for all others. It may require a `password`."""

    def __init__(self, urls, password=None):
        if not shutil.which("tinyproxy"):
            needs.missing("tinyproxy is not installed: install tinyproxy-bin")
        (port,) = free_ports(1)
        self.address = "127.0.0.1:%d" % port
        self.url = "http://%s%s" % ("ann:%s@" % password if password else "", self.address)
        servers = [urlsplit(each) for each in urls]
        assert all(each.hostname in ("127.0.0.1", "localhost") for each in servers)
        patterns = [r"^\(http://\)\?%s\(/\|$\)" % each.netloc.replace(".", r"\.") for each in servers]
        self._files = {
            "config": CONFIG % port + ("BasicAuth ann %s\n" % password if password else ""),
            "filter": "\n".join(patterns or ["^$"]) + "\n",
        }

    def __enter__(self):
        self._server = process.Server("kiel-tinyproxy-")
        for name, text in self._files.items():
            with open(os.path.join(self._server.directory, name), "w") as target:
                target.write(text)
        self.start()
        return self

    def start(self):
        offset = len(self._server.log())
        self._server.start(["tinyproxy", "-d", "-c", "config"])
        block_until(lambda: "Accepting connections" in self._server.log()[offset:] or not self._server.running)
        assert self._server.running, self._server.log()

    def kill(self):
        self._server.kill()

    def __exit__(self, *error):
        self._server.close()

    @property
    def requests(self):
        """The (method, target) of each request that it has received."""
        return re.findall(r"Request \(file descriptor \d+\): (\w+) (\S+)", self._server.log())
