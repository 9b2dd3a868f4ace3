"""BlockingProducer with TLS and OAuth, whenever gevent or eventlet patches the standard library."""

import contextlib
import http.client
import re
import subprocess
import sys

import pytest
from tornado import ioloop

from tests.blocking.support import require, run_script
from tests.support.application_server import Server
from tests.support.certificates import Authority, server_context
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker
from tests.support.secrets import PASSWORD
from tests.support.tinyproxy import Tinyproxy
from tests.support.token_issuer import CLIENT_ID, TokenCheck, TokenIssuer

pytestmark = pytest.mark.slow

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()\n",
    "gevent-native": "from gevent import monkey; monkey.patch_all(thread=False)\n",
    "eventlet": "import eventlet; eventlet.monkey_patch()\n",
    "eventlet-native": "import eventlet; eventlet.monkey_patch(thread=False)\n",
}

IMPORT = "import ssl\nfrom kiel import BlockingProducer, sasl\nfrom kiel.net import http_request\n"
# The application creates the brokers' SSLContext, and kiel creates the issuer's.
CREATE = """
tokens = sasl.TokenProvider({url!r}, {client!r}, {secret!r}, ssl_options=dict(ca_certs={ca!r}), proxy={proxy!r})
options = dict(sasl=sasl.OAuthBearer(tokens), ssl_options=ssl.create_default_context(cafile={ca!r}))
secured = BlockingProducer({broker!r}, delivery_timeout_ms=40000, **options)
"""
INSPECT = "secured.metrics()\n"
PRODUCE = 'secured.produce("t", 1).result()\n'
PRODUCE_AND_FLUSH = 'later = secured.produce("t", 1)\nassert called\nsecured.flush()\nlater.result()'
STEPS = {"import": IMPORT, "create": CREATE, "inspect": INSPECT, "produce": PRODUCE}

WSGI = """
def application(environ, start_response):
    offset = secured.produce("t", 1).result().offset
    start_response("200 OK", [])
    return [b"%d" % offset]
"""


class SecuredServers(contextlib.ExitStack):
    """A broker with TLS and OAuth, and an HTTPS issuer behind a proxy, whose tokens are never fresh enough to reuse."""

    def __init__(self, directory):
        super().__init__()
        authority = Authority(str(directory))
        context = server_context(authority.issue("server"))
        self.broker = ScriptedBroker()
        self.broker.ssl_context = context
        self.enter_context(self.broker)
        self.check = TokenCheck(self.broker)
        self.issuer = self.enter_context(TokenIssuer(life=0.001, ssl_context=context))
        url = self.issuer.url.replace("127.0.0.1", "localhost")
        proxy = self.enter_context(Tinyproxy([url], PASSWORD)).url.replace("127.0.0.1", "localhost")
        broker = self.broker.address.replace("127.0.0.1", "localhost")
        self.names = dict(url=url, client=CLIENT_ID, secret=PASSWORD, ca=authority.path, proxy=proxy, broker=broker)
        self._loop = ioloop.IOLoop.current()

    def disconnect(self):
        self._loop.add_callback(self.broker.disconnect)

    @property
    def stored(self):
        return self.broker.cluster.log("t").end


def in_thread(function, *arguments):
    return ioloop.IOLoop.current().run_in_executor(None, function, *arguments)


@pytest.mark.parametrize(
    "library, before",
    [(library, step) for library in ("gevent", "eventlet") for step in STEPS]
    + [("gevent-native", "import"), ("gevent-native", "inspect"), ("eventlet-native", "produce")],
)
@on_loop(90)
def test_records_are_delivered_in_any_order_of_patching(tmp_path, logbook, library, before):
    require(library.split("-")[0])
    prelude = "".join(PATCHES[library] * (name == before) + step for name, step in STEPS.items())
    source = PRODUCE + 'cluster("disconnect")\n' + PRODUCE + 'secured.flush()\nsecured.produce("t", 1)\n'
    with SecuredServers(tmp_path) as servers:
        prelude = prelude.format(**servers.names)
        _, logged = yield in_thread(run_script, servers.broker.address, source, prelude, servers)
        assert "Traceback" not in logged
        assert servers.stored == 4 and len(set(servers.check.tokens)) > 1
    logbook.allow_tls_failures()


@pytest.mark.parametrize(
    "library, wait",
    [
        ("gevent", "pending.result()"),
        ("gevent", PRODUCE_AND_FLUSH),
        ("eventlet", "secured.flush()"),
        ("eventlet", PRODUCE_AND_FLUSH),
    ],
    ids=["gevent-result", "gevent-produce", "eventlet-flush", "eventlet-produce"],
)
@on_loop(90)
def test_record_that_is_pending_during_patching_is_delivered(tmp_path, logbook, library, wait):
    """The record needs a new connection and token. Like a fork, patching gives later records new threads."""
    require(library)
    pending = """
secured = BlockingProducer({broker!r}, linger_ms=100000, **options)
pending = secured.produce("t", 1)
called = []
pending.add_done_callback(called.append)
"""
    with SecuredServers(tmp_path) as servers:
        prelude = (IMPORT + CREATE + pending + PATCHES[library] + wait + "\n").format(**servers.names)
        source = "assert called and pending.result().offset == 0"
        _, logged = yield in_thread(run_script, servers.broker.address, source, prelude)
        assert "Traceback" not in logged
    logbook.allow_tls_failures()


@pytest.mark.parametrize(
    "options, patch",
    [("", ""), ("--preload", ""), ("--preload", PATCHES["gevent"])],
    ids=["worker", "preload", "patched-preload"],
)
@on_loop(200)
def test_gunicorn_gevent_worker_produces_with_tls_and_oauth(tmp_path, logbook, options, patch):
    require("gunicorn", "gevent")

    def serve(server):
        server.start()
        port = int(server.wait_for(lambda: re.search(r"127\.0\.0\.1:([1-9]\d*)\s", server.log())).group(1))
        for offset in 1, 2:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
                connection.request("GET", "/")
                assert connection.getresponse().read() == b"%d" % offset, server.log()
            servers.disconnect()
        server.stop()

    with SecuredServers(tmp_path) as servers:
        source = patch + "".join(STEPS.values()).format(**servers.names) + WSGI
        arguments = "--bind=127.0.0.1:0", "--timeout=90", "--worker-class=gevent", *options.split(), "shop"
        with Server(source, "-m", "gunicorn", *arguments) as server:
            yield in_thread(serve, server)
        assert servers.stored == 3
    logbook.allow_tls_failures()


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_thread_that_is_busy_during_patching_keeps_working(library):
    require(library)
    source = """
from kiel.blocking.threads import Latch, Worker

started, patched, continued = Latch(), Latch(), Latch()
worker = Worker("worker")
worker.start()
worker.submit(lambda: (started.set(), patched.wait(None)))
worker.submit(continued.set)
started.wait(None)
{}patched.set()
assert continued.wait(30)
"""
    subprocess.run([sys.executable, "-c", source.format(PATCHES[library])], check=True)
