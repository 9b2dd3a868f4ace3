"""A check may exempt only what the manual allows, and quotes that rule as ``Manual: "sentence"``."""

import re

from tests.simulation.command import ROOT


def plain(text):
    """Remove line breaks, comment signs and reStructuredText's inline markup."""
    text = re.sub(r":\w+:`([^`<]*?)(?: <[^>]*>)?`", r"\1", text)
    return " ".join(re.sub(r"[`*#]", "", text).lower().split())


def test_each_quoted_rule_is_in_the_manual():
    manual = plain(" ".join(path.read_text(encoding="utf-8") for path in (ROOT / "docs").glob("*.rst")))
    sources = " ".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests/simulation").glob("*/*.py"))
    quotes = re.findall(r'manual: "([^"]+)"', plain(sources))
    assert quotes
    assert [quote for quote in quotes if quote not in manual] == []
