"""Orders from the shop's form in a browser."""

import contextlib
import pathlib
import re
import sys

import pytest

from tests.support import process, shop_example
from tests.support.browser import browser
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


def test_browser_waits_for_a_late_invoice_and_can_go_back_to_order_again(kiel_cluster, url):
    def text(selector):
        return window.execute_script("return document.querySelector(arguments[0])?.innerText ?? ''", selector)

    def submit(item):
        field = window.find_element("name", "item")
        field.clear()
        field.send_keys(item)
        window.find_element("tag name", "button").click()
        block_until(lambda: "Waiting for your invoice" in text("body"), describe=lambda: text("body"))
        return kiel_cluster.values("orders")[-1]

    with browser() as window:
        window.get(url)
        form_id = window.find_element("name", "id").get_attribute("value")
        window.find_element("name", "item").send_keys("  ")
        assert not window.execute_script("return document.forms[0].checkValidity()")
        order = submit(ITEM)
        assert order == {"id": form_id, "item": ITEM}
        kiel_cluster.produce("invoices", dict(order, total=10), key=form_id)
        assert block_until(lambda: text("dl")).split() == ["Order", form_id, "Item", ITEM, "Total", "10"]
        window.back()
        assert submit("book")["id"] != form_id
