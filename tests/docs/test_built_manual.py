"""Builds the manual, and checks its search and its tables in a browser."""

import importlib.util
import sys
import urllib.parse

import pytest

from tests.docs import blocks
from tests.support import needs, process
from tests.support.browser import browser
from tests.support.waiting import block_until

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

PHONE = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": True}


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    if importlib.util.find_spec("sphinx") is None:
        needs.missing('Sphinx is not installed: run pip install ".[docs]"')
    folder = tmp_path_factory.mktemp("manual")
    process.run([sys.executable, "-m", "sphinx", "-q", "-b", "html", "docs", str(folder)], timeout=500, cwd=blocks.ROOT)
    return folder.as_uri()


@pytest.fixture(scope="module")
def window():
    with browser() as window:
        yield window


@pytest.mark.parametrize(
    "query, page",
    [
        ("pause a group", "groups"),
        ("consume messages", "consuming"),
        ("install", "quickstart"),
        ("consumer group", "groups"),
        ("dead letter", "failures"),
        ("offsets in a database", "recipes"),
        ("Producer", "api_producer"),
        ("consume_until_closed", "api_consume_loop"),
    ],
)
def test_search_finds_the_guide_for_words_and_the_api_for_a_name(manual, window, query, page):
    window.get(f"{manual}/search.html?{urllib.parse.urlencode({'q': query})}")
    first, *_ = block_until(lambda: window.find_elements("css selector", "ul.search > li > a"))
    assert first.get_attribute("href").partition("#")[0] == f"{manual}/{page}.html"


@pytest.mark.parametrize("page", ["settings", "metrics"])
def test_tables_fit_a_phone(manual, window, page):
    window.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", PHONE)
    window.get(f"{manual}/{page}.html")
    edges = window.execute_script(
        "return [...document.querySelectorAll('table.docutils :is(th, td, code)')]"
        ".map((each) => each.getBoundingClientRect().right)"
    )
    assert edges
    assert max(edges) <= PHONE["width"]
