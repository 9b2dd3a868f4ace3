"""The dashboard, as whoever starts it, or opens it in a browser, sees it."""

import asyncio
import json
import os
import re
import signal
import sys
import time

import pytest
from tornado import httpclient, tcpclient
from tornado.testing import bind_unused_port

import kiel
from tests.support import flights
from tests.support.browser import browser
from tests.support.kafka import free_ports
from tests.support.process import Server
from tests.support.relay import Relay

SCRIPT = os.path.join(flights.EXAMPLES, "dashboard", "dashboard.py")
MARKUP = "</script><img src=x onerror=alert(1)>"

# What a page has to have for those who can't see it, or use no mouse: what it lacks
LACKING = """
const named = (node) => (node.ariaLabel || node.textContent).trim();
return [
  document.documentElement.lang ? [] : ["lang"],
  document.querySelectorAll("h1").length === 1 ? [] : ["one h1"],
  [...document.querySelectorAll("input, select")].filter((field) => !field.labels.length).map((field) => field.id),
  [...document.querySelectorAll("button, [role=img], h2")].filter((node) => !named(node)).map((node) => node.id),
  document.documentElement.scrollWidth > innerWidth ? ["room for its width"] : [],
].flat()
"""

# Texts of the table that don't fit
CUT_OFF = """
const cells = [...document.querySelectorAll("th, td")];
return cells.filter((cell) => cell.scrollWidth > cell.clientWidth).map((cell) => cell.innerText);
"""


class Dashboard(Server):
    """The program as a process of its own."""

    def __init__(self, *arguments, port=None):
        super().__init__("dashboard-")
        self.port = port or free_ports(1)[0]
        self.start([sys.executable, "-W", "always", SCRIPT, "--port", str(self.port), *arguments])

    async def serves(self):
        await until(lambda: not self.running or "is at http://127.0.0.1:%d " % self.port in self.log())
        assert self.running, self.log()

    def failure(self):
        """What it says as it ends by itself."""
        end = time.monotonic() + 60
        while self.running:
            assert time.monotonic() < end, self.log()
            time.sleep(0.02)
        assert self._process.returncode == 1
        return self.log()


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Start the program; all are gone when the test is over."""
    monkeypatch.setenv("PYTHONPATH", flights.environment(str(tmp_path)).get("PYTHONPATH", ""))
    started = []

    def start(*arguments, **options):
        started.append(Dashboard(*arguments, **options))
        return started[-1]

    yield start
    for each in started:
        each.close()


async def until(condition, seconds=60):
    """Wait until `condition()` is true. It is called on a thread, since a browser takes its time to answer."""
    end = time.monotonic() + seconds
    while not await in_thread(condition):
        assert time.monotonic() < end, "it did not come to that in %s s" % seconds
        await asyncio.sleep(0.05)


def in_thread(function, *arguments):
    return asyncio.get_running_loop().run_in_executor(None, function, *arguments)


def number(text):
    return int(text.replace(",", "").replace("–", "0"))


class Page:
    """What is to be seen in the browser."""

    def __init__(self, window):
        self.window = window

    def text(self, selector):
        return self.window.execute_script("return document.querySelector(arguments[0]).innerText", selector)

    @property
    def count(self):
        return number(self.text("#count"))

    @property
    def airlines(self):
        """{airline: flights that this page was sent}"""
        lines = self.text("#airlines").split("\n")
        return {name: number(flown) for name, flown in zip(lines[::2], lines[1::2])}

    @property
    def rows(self):
        return self.text("#latest").replace("\t", " ").split("\n")

    def press(self, *keys):
        """Type on the keyboard, to whatever has the focus."""
        from selenium.webdriver import ActionChains

        ActionChains(self.window).send_keys(*keys).perform()

    def errors(self):
        """The lines of the console since the last call, but for requests that got no answer, or none that is good."""
        return [line["message"] for line in self.window.get_log("browser") if line["source"] != "network"]


@pytest.mark.slow
@pytest.mark.kiel_cluster(brokers=3)
def test_in_a_browser(kiel_cluster, start):
    kiel_cluster.create_topic("flights", 3, 3)
    for partition in range(3):
        kiel_cluster.set_leader("flights", partition, partition + 1)
    dashboard = start("--brokers", kiel_cluster.bootstrap, "--rate", "0")

    async def visit(page):
        await dashboard.serves()
        relay = Relay(dashboard.port)
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            await in_thread(page.window.get, "http://127.0.0.1:%d/" % relay.port)
            await until(lambda: page.text("#connection") == "Live" and page.text("#health") == "Kafka healthy")
            await look_at_records(page, producer)
            assert page.window.get_log("browser") == []
            await lose_a_broker(page, producer, kiel_cluster)
            relay = await cut_the_connection(page, producer, relay, dashboard.port)
            await add_by_keyboard(page, kiel_cluster)
            relay = await miss_many(page, producer, relay, dashboard.port)
            assert await in_thread(page.errors) == []
            assert await in_thread(page.window.execute_script, LACKING) == []
        await relay.close()

    with browser() as window:
        asyncio.run(visit(Page(window)))
    assert dashboard.stop(signal.SIGINT) == 0
    assert "Traceback" not in dashboard.log() and "ResourceWarning" not in dashboard.log()


async def send(producer, carrier, count=20):
    """So many flights of an airline, to all partitions."""
    for number in range(count):
        flight = {"carrier": carrier, "flight": number, "origin": "JFK", "dest": "SFO", "dep_delay": number}
        await producer.produce("flights", flight, partition=number % 3)


async def look_at_records(page, producer):
    await send(producer, "UA", 18)
    await until(lambda: page.count == 18)
    # (There is no order between partitions.)
    assert "UA 17 United JFK → SFO 17 min late" in page.rows and page.airlines == {"United": 18}
    # Whatever others have put into the topic is shown as it is, and the page goes on.
    marked_up = {"carrier": MARKUP, "flight": [1], "dep_delay": float("nan")}
    for strange in marked_up, ["UA"], None, {"carrier": "", "dep_delay": "soon"}:
        await producer.produce("flights", strange, partition=0)
    await until(lambda: page.count == 22)
    assert page.airlines == {"United": 18, "unknown": 3, MARKUP: 1}
    assert page.rows[3].startswith(MARKUP + " [1] ") and page.rows[3].endswith("unknown")
    assert not page.window.find_elements("tag name", "img")


async def lose_a_broker(page, producer, cluster):
    """The others lead its partition meanwhile."""
    cluster.broker_down(2)
    cluster.set_leader("flights", 1, 3)
    await send(producer, "DL")
    await until(lambda: page.airlines.get("Delta") == 20)
    cluster.broker_up(2)
    cluster.set_leader("flights", 1, 2)
    await send(producer, "AA")
    await until(lambda: page.airlines.get("American") == 20)
    assert page.count == 62


async def cut_the_connection(page, producer, relay, port):
    """First by a server that is away, then by a network that says nothing; gives the new relay."""
    await relay.close()
    await until(lambda: page.text("#connection") == "Reconnecting")
    await send(producer, "B6")
    relay = Relay(port, relay.port)
    await until(lambda: page.text("#connection") == "Live" and page.count == 82)
    relay.cut()
    await send(producer, "WN")
    await until(lambda: page.text("#connection") == "Reconnecting")
    relay.mend()
    await until(lambda: page.text("#connection") == "Live" and page.count == 102)
    # Each came once.
    told = {"United": 18, "Delta": 20, "American": 20, "JetBlue": 20, "Southwest": 20, "unknown": 3, MARKUP: 1}
    assert page.airlines == told
    return relay


async def add_by_keyboard(page, cluster):
    from selenium.webdriver import Keys

    # The button that pauses comes first.
    await in_thread(page.press, Keys.TAB, Keys.ENTER)
    assert page.text("#pause") == "Resume"
    await in_thread(page.press, Keys.ENTER, Keys.TAB, Keys.TAB, "12x", Keys.ENTER)
    await until(lambda: "not added" in page.text("#outcome"))
    assert page.text("#carrier-error") == "Choose an airline."
    assert "1 to 9999" in page.text("#flight-error")
    # The first field that is wrong has the focus.
    await in_thread(page.press, "Virgin", Keys.TAB, "1234", Keys.TAB, Keys.TAB, Keys.TAB, "lax", Keys.ENTER)
    await until(lambda: page.text("#outcome").startswith("VX 1234 added."))
    await until(lambda: page.rows[0] == "VX 1234 yours Virgin America JFK → LAX on time")
    assert not page.window.find_elements("css selector", "[aria-invalid]")

    cluster.broker_down()
    await in_thread(page.press, Keys.ENTER)
    await until(lambda: "Kafka is unavailable" in page.text("#outcome"))
    await until(lambda: page.text("#health") == "Kafka unhealthy")
    cluster.broker_up()
    await until(lambda: page.text("#health") == "Kafka healthy")
    await in_thread(page.press, Keys.ENTER)
    await until(lambda: page.airlines.get("Virgin America") == 2)


async def wait_for_event(port, count):
    """Wait until the server streams flight number `count`. Its metrics count a record before browsers can get it."""
    stream = await tcpclient.TCPClient().connect("127.0.0.1", port)
    try:
        await stream.write(b"GET /events HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        await asyncio.wait_for(stream.read_until(b'"count": %d,' % count), 60)
    finally:
        stream.close()


async def miss_many(page, producer, relay, port):
    """More come while the page is away than the server keeps, 10,000; gives the new relay."""
    before = page.count
    await relay.close()
    await until(lambda: page.text("#connection") == "Reconnecting")
    await producer.produce_many("flights", [{"carrier": "HA"}] * 11000)
    await wait_for_event(port, before + 11000)
    relay = Relay(port, relay.port)
    await until(lambda: page.count == before + 11000)
    assert page.text("#missed").endswith(": 1,000") and page.airlines == {"Hawaiian": 1000}
    return relay


def test_restarted_server_counts_idle_partitions(kiel_cluster, start):
    kiel_cluster.create_topic("flights", 2)

    async def visit():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            # This flight is older than the 10,000 that a starting server loads.
            await producer.produce("flights", {}, partition=0, timestamp=int(time.time() - 60) * 1000)
            await producer.produce_many("flights", [{}] * 10000, partition=1)
        dashboard = start("--brokers", kiel_cluster.bootstrap)
        await dashboard.serves()
        await wait_for_event(dashboard.port, 10001)

    asyncio.run(visit())


@pytest.mark.slow
def test_a_small_phone_shows_flights_whole(kiel_cluster, start):
    kiel_cluster.create_topic("flights")
    dashboard = start("--brokers", kiel_cluster.bootstrap, "--rate", "0")
    small = {"width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": True}

    async def visit(page):
        await dashboard.serves()
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            long = {"carrier": "WN", "flight": 4516, "origin": "EWR", "dest": "MDW", "dep_delay": 105}
            await producer.produce("flights", long)
        await in_thread(page.window.execute_cdp_cmd, "Emulation.setDeviceMetricsOverride", small)
        await in_thread(page.window.get, "http://127.0.0.1:%d/" % dashboard.port)
        await until(lambda: page.rows[0] == "WN 4516 EWR → MDW 105 min late")
        assert await in_thread(page.window.execute_script, CUT_OFF) == []
        assert await in_thread(page.window.execute_script, LACKING) == []

    with browser() as window:
        asyncio.run(visit(Page(window)))


def test_flights_are_sent_and_ctrl_c_ends_it(start):
    dashboard = start("--rate", "200")

    async def visit():
        await dashboard.serves()
        client = httpclient.AsyncHTTPClient()
        events = []
        url = "http://127.0.0.1:%d/" % dashboard.port
        reading = client.fetch(url + "events", streaming_callback=events.append, request_timeout=0)
        await until(lambda: b"".join(events).count(b'data: {"') > 100)
        told = [json.loads(line[6:]) for line in b"".join(events).split(b"\n")[:-1] if line.startswith(b'data: {"')]
        assert told[99]["count"] == 100 and {"carrier", "flight", "origin", "dest"} <= set(told[99]["flight"])
        page = await client.fetch(url)
        assert page.headers["Content-Security-Policy"].startswith("default-src 'self';")
        metrics = (await client.fetch(url + "metrics")).body
        assert b'messaging_client_consumed_messages_total{messaging_client_id="kiel"' in metrics
        # A form on another site can send only this.
        refused = await client.fetch(url + "flights", method="POST", body="{}", raise_error=False)
        assert refused.code == 415
        assert await in_thread(dashboard.stop, signal.SIGINT) == 0
        assert (await reading).code == 200

    asyncio.run(visit())
    assert len(dashboard.log().splitlines()) == 2, dashboard.log()


def test_what_keeps_it_from_serving(kiel_cluster, start):
    unreachable = start("--brokers", "127.0.0.1:1").failure()
    assert unreachable.startswith("no broker could be reached") and unreachable.count("\n") == 1
    missing = start("--brokers", kiel_cluster.bootstrap, "--topic", "nowhere").failure()
    assert missing.endswith("python -m kiel topics create nowhere -b %s\n" % kiel_cluster.bootstrap)
    listener, port = bind_unused_port()
    assert re.search("Address already in use.*--port", start(port=port).failure())
    listener.close()
