"""Tests the dashboard example from the command line, over HTTP and in a browser."""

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
from kiel.testing import EmbeddedCluster
from tests.support import flights
from tests.support.browser import browser, text_of, use_phone
from tests.support.kafka import free_ports
from tests.support.process import Server
from tests.support.relay import Relay
from tests.support.waiting import block_until, until

pytestmark = pytest.mark.slow

SCRIPT = os.path.join(flights.EXAMPLES, "dashboard", "dashboard.py")
MARKUP = "</script><img src=x onerror=alert(1)>"

# A script that lists the page's accessibility problems
ACCESSIBILITY_PROBLEMS = """
const named = (node) => (node.ariaLabel || node.textContent).trim();
return [
  document.documentElement.lang ? [] : ["lang"],
  document.querySelectorAll("h1").length === 1 ? [] : ["one h1"],
  [...document.querySelectorAll("input, select")].filter((field) => !field.labels.length).map((field) => field.id),
  [...document.querySelectorAll("button, [role=img], h2")].filter((node) => !named(node)).map((node) => node.id),
  document.documentElement.scrollWidth > innerWidth ? ["room for its width"] : [],
].flat()
"""

# A script that lists the table cells whose text is truncated
TRUNCATED_CELLS = """
const cells = [...document.querySelectorAll("th, td")];
return cells.filter((cell) => cell.scrollWidth > cell.clientWidth).map((cell) => cell.innerText);
"""


class Dashboard(Server):
    """Runs the dashboard in a separate process."""

    def __init__(self, *arguments, port=None):
        super().__init__("dashboard-")
        self.port = port or free_ports(1)[0]
        self.start([sys.executable, "-W", "always", SCRIPT, "--port", str(self.port), *arguments])

    async def wait_until_serving(self):
        await until(lambda: not self.running or "is at http://127.0.0.1:%d " % self.port in self.log(), interval=0.05)
        assert self.running, self.log()

    async def wait_until_ready(self):
        await self.wait_until_serving()
        url = "http://127.0.0.1:%d/health/ready" % self.port
        await until(
            lambda: httpclient.AsyncHTTPClient().fetch(url, raise_error=False),
            accept=lambda response: response.code == 200,
            interval=0.02,
            describe=self.log,
        )

    def failure(self):
        """Wait for the process to exit with status 1, and return its output."""
        block_until(lambda: not self.running, describe=self.log)
        assert self._process.returncode == 1
        return self.log()


@pytest.fixture
def start():
    """Return a function that starts a dashboard. All dashboards are stopped after the test."""
    flights.environment()
    started = []

    def start(*arguments, **options):
        started.append(Dashboard(*arguments, **options))
        return started[-1]

    yield start
    for each in started:
        each.close()


def until_shown(condition):
    """Wait for a condition on a page. It runs in a thread, because browser calls block."""
    return until(lambda: in_thread(condition), interval=0.05)


def in_thread(function, *arguments):
    return asyncio.get_running_loop().run_in_executor(None, function, *arguments)


def number(text):
    return int(text.replace(",", "").replace("–", "0"))


class Page:
    """A page object for the dashboard in the browser."""

    def __init__(self, window):
        self.window = window

    def text(self, selector):
        return text_of(self.window, selector)

    @property
    def count(self):
        return number(self.text("#count"))

    @property
    def airlines(self):
        """Return {airline: the number of flights that this page received}."""
        lines = self.text("#airlines").split("\n")
        return {name: number(flown) for name, flown in zip(lines[::2], lines[1::2])}

    @property
    def rows(self):
        return self.text("#latest").replace("\t", " ").split("\n")

    def press(self, *keys):
        """Send keystrokes to the focused element."""
        from selenium.webdriver import ActionChains

        ActionChains(self.window).send_keys(*keys).perform()

    def fill_form(self):
        for name, text in ("carrier", "Virgin"), ("flight", "1"), ("dest", "LAX"):
            self.window.find_element("id", name).send_keys(text)

    def click_add(self, click_count=1):
        """Click the form's button. The second click of a double click has a `click_count` of 2."""
        script = "const button = document.querySelector('form button'); button.scrollIntoView(); return button"
        box = self.window.execute_script(script + ".getBoundingClientRect()")
        click = {"x": box["x"] + 9, "y": box["y"] + 9, "button": "left", "clickCount": click_count}
        for event in "mousePressed", "mouseReleased":
            self.window.execute_cdp_cmd("Input.dispatchMouseEvent", dict(click, type=event))

    def errors(self):
        """Return the console messages since the last call, except those about failed network requests."""
        return [line["message"] for line in self.window.get_log("browser") if line["source"] != "network"]


@pytest.mark.release
@pytest.mark.kiel_cluster(brokers=3)
def test_browser_shows_flights_through_failover_reconnects_and_form_input(kiel_cluster, start):
    kiel_cluster.create_topic("flights", 3, 3)
    for partition in range(3):
        kiel_cluster.set_leader("flights", partition, partition + 1)
    dashboard = start("--brokers", kiel_cluster.bootstrap, "--rate", "0")

    async def visit(page):
        await dashboard.wait_until_serving()
        relay = Relay(dashboard.port)
        async with kiel.Producer(kiel_cluster.brokers, serializer=json.dumps) as producer:
            await in_thread(page.window.get, "http://127.0.0.1:%d/" % relay.port)
            await until_shown(lambda: page.text("#connection") == "Live" and page.text("#health") == "Kafka healthy")
            await check_rendering(page, producer)
            assert page.window.get_log("browser") == []
            await check_broker_failover(page, producer, kiel_cluster)
            relay = await check_reconnection(page, producer, relay, dashboard.port)
            await check_keyboard_form(page, kiel_cluster)
            relay = await check_skipped_flights(page, producer, relay, dashboard.port)
            assert await in_thread(page.errors) == []
            assert await in_thread(page.window.execute_script, ACCESSIBILITY_PROBLEMS) == []
        await relay.close()

    with browser() as window:
        asyncio.run(visit(Page(window)))
    assert dashboard.stop(signal.SIGINT) == 0
    assert "Traceback" not in dashboard.log() and "ResourceWarning" not in dashboard.log()


async def send(producer, carrier, count=20):
    """Produce `count` flights of an airline, spread across all partitions."""
    for number in range(count):
        flight = {"carrier": carrier, "flight": number, "origin": "JFK", "dest": "SFO", "dep_delay": number}
        await producer.produce("flights", flight, partition=number % 3)


async def check_rendering(page, producer):
    await send(producer, "UA", 18)
    await until_shown(lambda: page.count == 18)
    # Records from different partitions can arrive in any order.
    assert "UA 17 United JFK → SFO 17 min late" in page.rows and page.airlines == {"United": 18}
    # Malformed records and markup are shown as text, and the page keeps updating.
    marked_up = {"carrier": MARKUP, "flight": [1], "dep_delay": float("nan")}
    for malformed in marked_up, ["UA"], None, {"carrier": "", "dep_delay": "soon"}:
        await producer.produce("flights", malformed, partition=0)
    await until_shown(lambda: page.count == 22)
    assert page.airlines == {"United": 18, "unknown": 3, MARKUP: 1}
    assert page.rows[3].startswith(MARKUP + " [1] ") and page.rows[3].endswith("unknown")
    assert not page.window.find_elements("tag name", "img")


async def check_broker_failover(page, producer, cluster):
    """Stop a broker and move its partition's leadership to another one, then restore both."""
    cluster.broker_down(2)
    cluster.set_leader("flights", 1, 3)
    await send(producer, "DL")
    await until_shown(lambda: page.airlines.get("Delta") == 20)
    cluster.broker_up(2)
    cluster.set_leader("flights", 1, 2)
    await send(producer, "AA")
    await until_shown(lambda: page.airlines.get("American") == 20)
    assert page.count == 62


async def check_reconnection(page, producer, relay, port):
    """Close the connection, then drop its traffic silently. Return the new relay."""
    await relay.close()
    await until_shown(lambda: page.text("#connection") == "Reconnecting")
    await send(producer, "B6")
    relay = Relay(port, relay.port)
    await until_shown(lambda: page.text("#connection") == "Live" and page.count == 82)
    relay.cut()
    await send(producer, "WN")
    await until_shown(lambda: page.text("#connection") == "Reconnecting")
    relay.mend()
    await until_shown(lambda: page.text("#connection") == "Live" and page.count == 102)
    # Each flight was delivered exactly once.
    expected = {"United": 18, "Delta": 20, "American": 20, "JetBlue": 20, "Southwest": 20, "unknown": 3, MARKUP: 1}
    assert page.airlines == expected
    return relay


async def check_keyboard_form(page, cluster):
    from selenium.webdriver import Keys

    # The Pause button is first in the tab order.
    await in_thread(page.press, Keys.TAB, Keys.ENTER)
    assert page.text("#pause") == "Resume"
    await in_thread(page.press, Keys.ENTER, Keys.TAB, Keys.TAB, "12x", Keys.ENTER)
    await until_shown(lambda: "not added" in page.text("#outcome"))
    assert page.text("#carrier-error") == "Choose an airline."
    assert "1 to 9999" in page.text("#flight-error")
    # The first invalid field has the focus.
    await in_thread(page.press, "Virgin", Keys.TAB, "1234", Keys.TAB, Keys.TAB, Keys.TAB, "lax", Keys.ENTER)
    await until_shown(lambda: page.text("#outcome").startswith("VX 1234 added."))
    await until_shown(lambda: page.rows[0] == "VX 1234 yours Virgin America JFK → LAX on time")
    assert not page.window.find_elements("css selector", "[aria-invalid]")

    cluster.broker_down()
    await in_thread(page.press, Keys.ENTER)
    await until_shown(lambda: "Kafka is unavailable" in page.text("#outcome"))
    await until_shown(lambda: page.text("#health") == "Kafka unhealthy")
    cluster.broker_up()
    await until_shown(lambda: page.text("#health") == "Kafka healthy")
    await in_thread(page.press, Keys.ENTER)
    await until_shown(lambda: page.airlines.get("Virgin America") == 2)


async def wait_for_event(port, count):
    """Wait until the server streams flight number `count`. Its metrics count a record before browsers can get it."""
    stream = await tcpclient.TCPClient().connect("127.0.0.1", port)
    try:
        await stream.write(b"GET /events HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        await asyncio.wait_for(stream.read_until(b'"count": %d,' % count), 60)
    finally:
        stream.close()


async def check_skipped_flights(page, producer, relay, port):
    """Overflow the server's 10,000-record buffer while the page is disconnected. Return the new relay."""
    before = page.count
    await relay.close()
    await until_shown(lambda: page.text("#connection") == "Reconnecting")
    await producer.produce_many("flights", [{"carrier": "HA"}] * 11000)
    await wait_for_event(port, before + 11000)
    relay = Relay(port, relay.port)
    await until_shown(lambda: page.count == before + 11000)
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
        await dashboard.wait_until_ready()
        await wait_for_event(dashboard.port, 10001)

    asyncio.run(visit())


def open_with_own_flight(window, dashboard):
    """Open the dashboard of an empty topic, and add a flight."""
    asyncio.run(dashboard.wait_until_ready())
    window.get("http://127.0.0.1:%d/" % dashboard.port)
    page = Page(window)
    page.fill_form()
    page.click_add()
    block_until(lambda: page.rows[0].startswith("VX 1 yours"), describe=lambda: page.text("body"))
    return page


@pytest.mark.release
def test_double_click_adds_one_flight_and_a_recreated_topic_resets_the_page(kiel_cluster, start):
    kiel_cluster.create_topic("flights", 2)
    with browser() as window:
        page = open_with_own_flight(window, start("--brokers", kiel_cluster.bootstrap))
        page.click_add(click_count=2)
        assert page.text("#outcome").startswith("VX 1 added.")
        for partition in 0, 0, 1, 1:
            kiel_cluster.produce("flights", {"carrier": "DL"}, partition=partition)
        block_until(lambda: page.airlines.get("Delta") == 4)
        assert page.airlines["Virgin America"] == 1 and len(kiel_cluster.values("flights")) == 5

        kiel_cluster.delete_topic("flights")
        kiel_cluster.create_topic("flights", 2)
        for partition in 0, 1:
            kiel_cluster.produce("flights", {"carrier": "UA"}, partition=partition)
        block_until(lambda: page.airlines == {"United": 2}, describe=lambda: page.airlines)
        assert page.count == 2 and "yours" not in page.text("#latest")


@pytest.mark.release
def test_page_keeps_its_flights_after_a_restart_only_on_the_same_cluster(kiel_cluster, start):
    kiel_cluster.create_topic("flights", 1)
    dashboard = start("--brokers", kiel_cluster.bootstrap)
    with browser() as window, EmbeddedCluster() as other:
        page = open_with_own_flight(window, dashboard)
        dashboard.stop()
        kiel_cluster.produce("flights", {"carrier": "DL"})
        dashboard = start("--brokers", kiel_cluster.bootstrap, port=dashboard.port)
        block_until(lambda: page.airlines == {"Virgin America": 1, "Delta": 1})
        assert page.rows[0].startswith("VX 1 yours")

        dashboard.stop()
        # This topic is ahead of the page, so its offsets do not show that it is another one.
        other.create_topic("flights", 1)
        other.produce_many("flights", [{"carrier": "UA"}] * 5)
        start("--brokers", other.bootstrap, port=dashboard.port)
        block_until(lambda: page.airlines == {"United": 5}, describe=lambda: page.airlines)
        assert page.count == 5 and "yours" not in page.text("#latest")


def test_table_is_not_truncated_on_a_320_pixel_screen(kiel_cluster, start):
    kiel_cluster.create_topic("flights")
    dashboard = start("--brokers", kiel_cluster.bootstrap, "--rate", "0")

    async def visit(page):
        await dashboard.wait_until_serving()
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            long = {"carrier": "WN", "flight": 4516, "origin": "EWR", "dest": "MDW", "dep_delay": 105}
            await producer.produce("flights", long)
        await in_thread(use_phone, page.window)
        await in_thread(page.window.get, "http://127.0.0.1:%d/" % dashboard.port)
        await until_shown(lambda: page.rows[0] == "WN 4516 EWR → MDW 105 min late")
        assert await in_thread(page.window.execute_script, TRUNCATED_CELLS) == []
        assert await in_thread(page.window.execute_script, ACCESSIBILITY_PROBLEMS) == []

    with browser() as window:
        asyncio.run(visit(Page(window)))


def test_dashboard_streams_sample_flights_and_exits_on_sigint(start):
    dashboard = start("--rate", "200")

    async def visit():
        await dashboard.wait_until_ready()
        client = httpclient.AsyncHTTPClient()
        events = []
        url = "http://127.0.0.1:%d/" % dashboard.port
        reading = client.fetch(url + "events", streaming_callback=events.append, request_timeout=0)
        await until(lambda: b"".join(events).count(b'data: {"') > 100, interval=0.05)
        payloads = [json.loads(line[6:]) for line in b"".join(events).split(b"\n")[:-1] if line.startswith(b'data: {"')]
        assert payloads[99]["count"] == 100 and {"carrier", "flight", "origin", "dest"} <= set(payloads[99]["flight"])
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
    lines = [line for line in dashboard.log().splitlines() if "503 GET /health/ready" not in line]
    assert len(lines) == 2, dashboard.log()


def test_startup_reports_unreachable_broker_missing_topic_and_busy_port(kiel_cluster, start):
    kiel_cluster.broker_down()
    dashboard = start("--brokers", kiel_cluster.bootstrap, "--topic", "nowhere")

    async def watch():
        await dashboard.wait_until_serving()
        await until(lambda: "no broker could be reached" in dashboard.log(), interval=0.05)
        kiel_cluster.broker_up()
        await until(lambda: "topic nowhere cannot load" in dashboard.log(), interval=0.05)

    asyncio.run(watch())
    assert dashboard.running
    listener, port = bind_unused_port()
    assert re.search("Address already in use.*--port", start(port=port).failure())
    listener.close()
