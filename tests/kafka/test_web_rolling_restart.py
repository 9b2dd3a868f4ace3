"""The manual's page and nginx configuration, in Chromium, while both application processes restart."""

import asyncio
import contextlib
import os
import re
import shutil
import socket
import sys

import pytest

import kiel
from tests.docs import blocks
from tests.support import needs, process
from tests.support.browser import browser
from tests.support.kafka import free_ports
from tests.support.waiting import until

TOPIC = "rolling-restart"

# One foreground process that writes only to its own directory
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
    access_log log;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    %s
}
"""

ADD_WEBSOCKET = """
window.socket = {records: [], last: ""};
(function open() {
  const connection = new WebSocket(`ws://${location.host}/flights?last=${socket.last}`);
  connection.onmessage = (event) => {
    const message = JSON.parse(event.data);
    socket.last = message.last;
    socket.records.push(...message.records);
  };
  connection.onclose = () => setTimeout(open, 200);
})();
"""
SHOWN = "return [[...document.querySelectorAll('li')].map((line) => line.textContent), socket.records]"


class Listener(process.Server):
    """A process that can be restarted on the same loopback port."""

    def __init__(self, port):
        super().__init__("rolling-restart-")
        self.port = port
        self.command = None

    async def listen(self):
        self.start(self.command)
        await until(self._accepts, 60)

    def _accepts(self):
        assert self.running, self.log()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    async def terminate(self):
        assert await asyncio.get_running_loop().run_in_executor(None, self.stop) == 0, self.log()


def replaced(text, replacements):
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    return text


@pytest.fixture
def servers(kafka):
    """nginx and two applications, not yet started."""
    executable = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
    if not executable:
        needs.missing("nginx is not installed: install nginx-light")
    kafka.create_topic(TOPIC, partitions=3)
    (code,) = [block for block in blocks.python("docs/streams.rst") if "PAGE" in block]
    code = replaced(code, {'"localhost:9092"], "flights"': "%r], %r" % (kafka.bootstrap[0], TOPIC)})
    config = re.search(r"code-block:: nginx\n((?:\n| .*\n)+)", blocks.page("docs/streams.rst")).group(1)
    with contextlib.ExitStack() as stack:
        nginx, *applications = [stack.enter_context(contextlib.closing(Listener(port))) for port in free_ports(3)]
        addresses = {"listen 80;": "listen 127.0.0.1:%d;" % nginx.port}
        for documented, each in zip((":8888 ", ":8889 "), applications):
            each.command = [sys.executable, "-c", replaced(code, {"(8888)": '(%d, "127.0.0.1")' % each.port})]
            addresses[documented] = ":%d " % each.port
        with open(os.path.join(nginx.directory, "nginx.conf"), "w") as target:
            target.write(NGINX % replaced(config, addresses))
        nginx.command = [executable, "-p", nginx.directory, "-c", "nginx.conf", "-e", "stderr"]
        yield nginx, applications
        # pytest shows this after a failure.
        print(*[each.log() for each in (nginx, *applications)], sep="\n")


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_browser_behind_nginx_shows_every_record_once(kafka, servers):
    (nginx, applications) = servers
    sent = []

    def produce(producer):
        sent.append(producer.produce(TOPIC, len(sent), partition=len(sent) % 3))

    async def keep_producing(producer):
        while True:
            produce(producer)
            await asyncio.sleep(0.02)

    async def catch_up(window):
        expected = set(map(str, range(len(sent))))
        await until(lambda: all(map(expected.issubset, window.execute_script(SHOWN))), 60)

    async def scenario(window):
        await asyncio.gather(*[each.listen() for each in (nginx, *applications)])
        window.get("http://127.0.0.1:%d/" % nginx.port)
        window.execute_script(ADD_WEBSOCKET)
        await until(lambda: window.execute_script("return last && socket.last"), 60)
        async with kiel.Producer(kafka.bootstrap) as producer:
            # Before its first record, the page gets a 502 and misses more than a new page would receive.
            await asyncio.gather(*[each.terminate() for each in applications])
            for _ in range(300):
                produce(producer)
            await until(lambda: '?last= HTTP/1.1" 502' in nginx.log(), 60, interval=0.01)
            await asyncio.gather(*[each.listen() for each in applications])
            producing = asyncio.ensure_future(keep_producing(producer))
            for application in applications:
                await catch_up(window)
                await application.terminate()
                await application.listen()
            await catch_up(window)
            producing.cancel()
        await catch_up(window)

    with browser() as window:
        asyncio.run(scenario(window))
        for shown in window.execute_script(SHOWN):
            assert sorted(map(int, shown)) == list(range(len(sent)))
    assert [each.log() for each in applications if "Traceback" in each.log()] == []
