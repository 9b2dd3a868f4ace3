"""kiel's advice names a topic, because a call without one also ends the unfinished batches of other loops."""

import ast
import pathlib
import re

from tests.docs import blocks
from tests.support.cache import ROOT

ALL_TOPICS = re.compile(r"\b(acknowledge|give_back)\(\)|acknowledge=True")
DESCRIPTIONS = ("acknowledge() is ignored", "acknowledge() without a topic has no effect")


def paths(pattern):
    """A ShareConsumer has one batch, so its calls take no topic."""
    found = [path for path in pathlib.Path(ROOT).glob(pattern) if "share" not in str(path.relative_to(ROOT))]
    assert found
    return found


def messages(source):
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]


def test_messages_name_the_topic():
    sources = [path.read_text("utf-8") for path in paths("kiel/**/*.py")]
    texts = [text for source in filter(ALL_TOPICS.search, sources) for text in messages(source)]
    assert [text for text in texts if ALL_TOPICS.search(text) and not text.startswith(DESCRIPTIONS)] == []


def test_examples_name_the_topic():
    programs = [path.read_text("utf-8") for path in paths("examples/**/*.py")]
    for page in paths("docs/*.rst") + paths("README.md"):
        programs += blocks.python(str(page))
    assert [program for program in programs if ALL_TOPICS.search(program)] == []
