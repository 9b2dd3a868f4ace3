"""A check may exempt only what the manual allows, and quotes that rule as ``Manual: "sentence"``."""

import ast
import re

from tests.simulation.command import ROOT


def plain(text):
    """Remove line breaks, comment signs and reStructuredText's inline markup."""
    text = re.sub(r":\w+:`([^`<]*?)(?: <[^>]*>)?`", r"\1", text)
    return " ".join(re.sub(r"[`*#]", "", text).lower().split())


def reference_docstrings():
    """Yield the docstrings of the public names in the modules whose classes the API reference shows."""
    for name in "clients/consumer", "clients/group", "clients/transaction/__init__", "share/consumer", "table/__init__":
        for node in ast.walk(ast.parse((ROOT / f"kiel/{name}.py").read_bytes())):
            if isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)) and node.name[0] != "_":
                yield ast.get_docstring(node) or ""


def test_each_quoted_rule_is_in_the_manual():
    pages = [path.read_text(encoding="utf-8") for path in (ROOT / "docs").glob("*.rst")]
    manual = plain(" ".join([*pages, *reference_docstrings()]))
    sources = " ".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests/simulation").glob("*/*.py"))
    quotes = re.findall(r'manual: "([^"]+)"', plain(sources))
    assert quotes
    assert [quote for quote in quotes if quote not in manual] == []
