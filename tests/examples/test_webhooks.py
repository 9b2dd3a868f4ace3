"""Runs examples/webhooks.py against endpoints on loopback."""

import asyncio
import collections
import email.utils
import hmac
import json
import os
import runpy
import sys
import time

import pytest
from tornado import httpserver, testing, web

import kiel
from tests.support import process
from tests.support.flights import EXAMPLES
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

PROGRAM = os.path.join(EXAMPLES, "webhooks.py")
TENANTS = "healthy-inc", "slow-inc", "limited-inc", "down-inc"
SECRET = "made up"
EVENTS = [0, 1, 2]

# More than the default max_attempts
REFUSALS = 6

# Runs the example with a short backoff, and a request timeout that the slow tenant cannot reach on a busy machine.
LAUNCHER = """
import functools, sys, kiel
sys.path.insert(0, sys.argv.pop(1))
import webhooks
webhooks.TIMEOUT_SECONDS = 600
kiel.ManagedConsumer.process = functools.partialmethod(kiel.ManagedConsumer.process, backoff_ms=10, backoff_max_ms=20)
webhooks.main()
"""

Request = collections.namedtuple("Request", "time event_id")


class Endpoints:
    """Until ``recovered`` is set, one tenant does not respond, one responds with 429, and one disconnects."""

    def __init__(self):
        self.received = collections.defaultdict(list)
        self.requests = collections.defaultdict(list)
        self.recovered = asyncio.Event()
        listener, port = testing.bind_unused_port()
        self.url = "http://127.0.0.1:%d/" % port
        application = web.Application([("/(.+)", Hook, dict(endpoints=self))], log_function=lambda handler: None)
        self.server = httpserver.HTTPServer(application)
        self.server.add_socket(listener)


class Hook(web.RequestHandler):
    def initialize(self, endpoints):
        self.endpoints = endpoints

    async def post(self, tenant):
        endpoints = self.endpoints
        event_id = self.request.headers["Event-Id"]
        signature = hmac.new(SECRET.encode(), event_id.encode() + b"\n" + self.request.body, "sha256").hexdigest()
        assert self.request.headers["Event-Signature"] == signature
        endpoints.requests[tenant].append(Request(time.monotonic(), event_id))
        event = json.loads(self.request.body)
        if tenant == "slow-inc":
            await endpoints.recovered.wait()
        if event == "invalid":
            self.set_status(422)
        elif event == "moved":
            self.redirect("/elsewhere", status=307)
        elif tenant == "limited-inc" and not endpoints.recovered.is_set():
            self.set_status(429)
            self.set_header("Retry-After", 1 if len(endpoints.requests[tenant]) == 1 else 0)
        elif tenant == "down-inc" and not endpoints.recovered.is_set():
            self.detach().close()
        else:
            endpoints.received[tenant].append(event)


@pytest.fixture
def sender():
    server = process.Server("webhooks-")
    yield server
    server.close()


def test_slow_limited_and_down_tenants_delay_only_their_own_events(kiel_cluster, sender, tmp_path, refusing_address):
    kiel_cluster.create_topic("events", 1)
    two_days_ago = int(1000 * (time.time() - 48 * 3600))
    for event in EVENTS:
        for tenant in reversed(TENANTS):
            kiel_cluster.produce("events", event, key=tenant)
    kiel_cluster.produce("events", "invalid", key="healthy-inc")
    kiel_cluster.produce("events", "unknown", key="unknown-inc")
    kiel_cluster.produce("events", "refused", key="gone-inc", timestamp=two_days_ago)
    kiel_cluster.produce("events", "moved", key="healthy-inc", timestamp=two_days_ago)
    kiel_cluster.produce("events", "old", key="healthy-inc", timestamp=two_days_ago)

    async def scenario():
        endpoints = Endpoints()
        tenants = {name: dict(url=endpoints.url + name, secret=SECRET) for name in TENANTS}
        tenants["gone-inc"] = dict(url="http://%s/" % refusing_address, secret=SECRET)
        path = tmp_path / "tenants.json"
        path.write_text(json.dumps(tenants))
        sender.start([sys.executable, "-c", LAUNCHER, EXAMPLES, str(path), "--brokers", kiel_cluster.bootstrap])
        requests = endpoints.requests
        try:
            await until(lambda: "old" in endpoints.received["healthy-inc"], describe=sender.log)
            await until(lambda: min(len(requests["limited-inc"]), len(requests["down-inc"])) >= REFUSALS)
            assert endpoints.received == {"healthy-inc": [*EVENTS, "old"]}
            assert len({each.event_id for each in requests["down-inc"]}) == 1
            assert requests["limited-inc"][1].time - requests["limited-inc"][0].time >= 1
            endpoints.recovered.set()
            await until(lambda: all(2 in endpoints.received[name] for name in TENANTS), describe=sender.log)
            assert await asyncio.to_thread(sender.stop) == 0, sender.log()
        finally:
            endpoints.recovered.set()
            endpoints.server.stop()
            await endpoints.server.close_all_connections()
        assert [endpoints.received[name] for name in TENANTS[1:]] == [EVENTS] * 3
        assert "elsewhere" not in requests
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            assert await admin.committed("webhooks") == {"events": {0: len(kiel_cluster.records("events"))}}

    asyncio.run(scenario())
    dead_letters = kiel_cluster.records("dlq.webhooks.events")
    assert {each.value: dict(each.headers)["__dlq.errors.message"] for each in dead_letters} == {
        "invalid": b"HTTP 422",
        "unknown": b"unknown tenant, or no body",
        "refused": b"undelivered after 24 hours: no response: ConnectionRefusedError",
        "moved": b"undelivered after 24 hours: HTTP 307",
    }
    assert "events[0] at offset" in sender.log() and "-inc" not in sender.log()


def test_retry_after_accepts_seconds_and_dates_up_to_an_hour():
    retry_after = runpy.run_path(PROGRAM)["retry_after"]
    assert [retry_after(each) for each in ("8", "9" * 400, "", "-1", "soon", "²")] == [8, 3600, 0, 0, 0, 0]
    assert retry_after(email.utils.formatdate(0, usegmt=True)) == 0
    assert 0 < retry_after(email.utils.formatdate(time.time() + 1800, usegmt=True)) <= 1800
