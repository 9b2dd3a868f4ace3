"""Orders from the shop's form in a browser."""

import contextlib
import pathlib
import re
import sys

import pytest
lazy from selenium.common import WebDriverException

from tests.support import process, shop_example
from tests.support.browser import browser, fits_phone, paste, text_of, use_phone
from tests.support.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

ITEM = "<b>чай</b>"


@pytest.fixture
def url(kiel_cluster, kiel_zookeeper):
    """A shop with short polls. It does not bill, so the test decides when an invoice arrives."""
    for topic in "orders", "invoices":
        kiel_cluster.create_topic(topic, partitions=1)
    with contextlib.closing(process.Server("kiel-shop-")) as shop:
        for name, code in shop_example.FILES.items():
            code = code.replace("seconds=8", "seconds=0.1").replace('self.billing.start("orders"), ', "")
            pathlib.Path(shop.directory, name).write_text(code)
        servers = ["--brokers", kiel_cluster.brokers[0], "--zookeeper", kiel_zookeeper.hosts[0]]
        shop.start([sys.executable, "serve.py", "--port", "0", *servers])
        yield block_until(lambda: re.search(r"Order at (\S+) ", shop.log()), describe=shop.log)[1]


@pytest.fixture
def window(url):
    with browser() as window:
        use_phone(window)
        window.get(url)
        yield window


def wait_for_page(window, title, text=""):
    def is_shown():
        is_loaded = window.title == title + " - Shop" and text in text_of(window, "body")
        return is_loaded and fits_phone(window)

    # The waiting page reloads itself, which can interrupt a command.
    block_until(is_shown, retry_on=WebDriverException, describe=lambda: window.page_source)


def submit(window, item):
    wait_for_page(window, "New order")
    paste(window, "#item", item)
    window.find_element("tag name", "button").click()


def test_browser_waits_for_a_late_invoice_and_can_go_back_to_order_again(kiel_cluster, window):
    submit(window, ITEM)
    wait_for_page(window, "Waiting for your invoice", "you need to order again.\n\nGo to the order form")
    (order,) = kiel_cluster.values("orders")
    kiel_cluster.produce("invoices", dict(order, total=10), key=order["id"])
    wait_for_page(window, "Invoice")
    assert text_of(window, "dl").split() == ["Order", order["id"], "Item", ITEM, "Total", "10"]
    window.back()
    submit(window, ITEM)
    wait_for_page(window, "Waiting for your invoice")
    assert kiel_cluster.values("orders")[1]["id"] != order["id"]


def test_unconfirmed_order_keeps_its_id_after_the_back_and_retry_buttons(kiel_cluster, window):
    item = '"><b>tea'
    kiel_cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 100)
    submit(window, item)
    wait_for_page(window, "Order not confirmed")
    assert "may have arrived" in text_of(window, "[role=alert]")
    order_id = text_of(window, "dd")
    window.back()
    submit(window, item)
    wait_for_page(window, "Order not confirmed")
    assert text_of(window, "dd") == order_id
    kiel_cluster.clear_errors("produce")
    window.find_element("tag name", "button").click()
    wait_for_page(window, "Waiting for your invoice")
    assert kiel_cluster.values("orders") == [{"id": order_id, "item": item}]


@pytest.mark.release
def test_form_explains_a_long_or_blank_item_and_keeps_its_text(kiel_cluster, window):
    submit(window, "  ")
    block_until(lambda: text_of(window, "[role=alert]") == "The item has no visible characters.")
    long_item = '"<x' * 500
    submit(window, long_item)
    block_until(lambda: text_of(window, "[role=alert]") == "The item has 1,500 characters. The limit is 1,000.")
    assert window.find_element("id", "item").get_attribute("value") == long_item
    submit(window, "\u200b\u3164")
    block_until(lambda: text_of(window, "[role=alert]") == "The item has no visible characters.")
    assert kiel_cluster.values("orders") == []
