"""The manual's quotations and the README's links refer to things that exist."""

import pathlib
import re

import pytest

from tests.docs import blocks

pytestmark = pytest.mark.slow

ROOT = pathlib.Path(blocks.ROOT)


def package_source() -> str:
    source = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "kiel").rglob("*.py"))
    return re.sub(r'"\n\s*"', "", source)  # join adjacent string literals


def test_troubleshooting_quotes_real_messages():
    page = blocks.page("docs/troubleshooting.rst")
    prose = re.sub(r"``.*?``", "", " ".join(re.sub(blocks.RST, "", page).split()))
    quotes = re.findall(r'"(.+?)"', prose)
    source = package_source()
    assert quotes
    assert [quote for quote in quotes if quote not in source] == []


def test_readme_links_exist_and_include_the_manual():
    links = {ROOT / link for link in re.findall(r"\]\((?!https:)([^)#]+)", blocks.page("README.md"))}
    assert [link for link in links if not link.exists()] == []
    assert ROOT / "docs/index.rst" in links


def test_pages_that_the_source_and_changelog_name_exist():
    source = package_source() + blocks.page("CHANGELOG.md")
    pages = re.findall(r"docs/(\w+)\.rst", source) + re.findall(r":doc:`(?:[^`<]*<)?(\w+)>?`", source)
    assert pages
    assert [page for page in pages if not (ROOT / "docs" / (page + ".rst")).exists()] == []


def test_front_page_lists_at_most_45_pages():
    contents = blocks.page("docs/index.rst").partition(".. toctree::")[2]
    assert 0 < len(re.findall(r"(?m)^   \w", contents)) <= 45
