"""The consumer's core talks to one Engine, and the engines reach into it only a short way."""

import ast
import pathlib
import re

import kiel

ROOT = pathlib.Path(kiel.__file__).parent
CORE = "clients", "consuming", "coordination", "shutdown", "web"

# The words of names that belong to one engine. "loops" is also the Fetcher's name for its BrokerLoops.
ENGINE_WORDS = re.compile(
    r"(?i)processor|(?<!multi)processing|replay|consume_?loop|loop_?(batch|engine|input)|^_?loops$"
)
OTHER_MEANINGS = ROOT / "consuming/fetching", ROOT / "web/stream"

# What remains starts process(), or reads the documented keys of health() and metrics().
MAX_LINES = 20


def identifier(node):
    if isinstance(node, ast.Constant) and node.value in ("processing", "loops"):
        return node.value
    for field in "id", "attr", "arg", "name":
        if isinstance(getattr(node, field, None), str):
            return getattr(node, field)
    return ""


def lines_that_name_an_engine(path):
    nodes = ast.walk(ast.parse(path.read_bytes()))
    return {node.lineno for node in nodes if ENGINE_WORDS.search(identifier(node))}


def hops(node):
    return 1 + hops(node.value) if isinstance(node, ast.Attribute) else 0


def test_few_lines_of_the_core_name_an_engine():
    paths = [path for package in CORE for path in (ROOT / package).rglob("*.py")]
    paths = [path for path in paths if not any(map(path.is_relative_to, OTHER_MEANINGS))]
    found = sorted(f"{path.relative_to(ROOT)}:{line}" for path in paths for line in lines_that_name_an_engine(path))
    assert len(found) <= MAX_LINES, found


def test_no_attribute_chain_in_handlers_has_four_hops():
    paths = sorted((ROOT / "handlers").rglob("*.py"))
    assert paths
    nodes = [(path, node) for path in paths for node in ast.walk(ast.parse(path.read_bytes()))]
    assert [f"{path.name}: {ast.unparse(node)}" for path, node in nodes if hops(node) >= 4] == []
