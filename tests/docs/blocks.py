"""Extracts the Python code blocks from the README and the manual."""

import os
import re
import textwrap

import kiel

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(kiel.__file__)))
MARKDOWN = r"```python\n(.*?)```"
RST = r"\.\. code-block:: python\n\n((?: +.*\n|\n)+)"


def page(name):
    with open(os.path.join(ROOT, name)) as source:
        return source.read()


def namespace(name):
    """Run all Python blocks of a page, and return the names that they define."""
    names = {}
    exec("\n".join(python(name)), names)
    return names


def python(name):
    """Return the Python blocks of a page, dedented."""
    found = re.findall(MARKDOWN if name.endswith(".md") else RST, page(name), re.DOTALL if name.endswith(".md") else 0)
    return [textwrap.dedent(block).strip("\n") + "\n" for block in found]


# For each of these pages, one string per code block that identifies it.
TRANSACTIONS = '"shop-1"', '"sums", ["numbers"]', "async def convert", "gen.coroutine"
WEB = "class Orders", "HealthHandler, health"
STREAMS = "PAGE", "class MyFlights", "def routing_keys", "def log_out"
METRICS = "MetricsHandler", "set_meter_provider"
TRACING = "class Orders", "async def bill", "tracing.extract"
