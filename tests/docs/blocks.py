"""Extracts the Python code blocks from the README and the manual."""

import os
import re
import textwrap

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
PAGES = ["README.md"] + sorted(
    "docs/" + name for name in os.listdir(os.path.join(ROOT, "docs")) if name.endswith(".rst")
)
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


def containing(name, text):
    """Return the page's only Python block that contains `text`."""
    (block,) = [each for each in python(name) if text in each]
    return block


def section(name, heading):
    """Return the text of a second-level section of a reStructuredText page."""
    body = page(name).split("\n%s\n%s\n" % (heading, "-" * len(heading)))[1]
    return re.split(r"(?m)^.+\n-{3,}$", body)[0]


def with_languages(name, heading=None):
    """Return (language, text) for each code block of a reStructuredText page, or of one of its sections."""
    found = re.findall(RST.replace("python", r"(\w+)"), section(name, heading) if heading else page(name))
    return [(language, textwrap.dedent(block).strip("\n") + "\n") for language, block in found]


def shell(name, text):
    """Return the page's only bash block that contains `text`."""
    (block,) = [each for language, each in with_languages(name) if language == "bash" and text in each]
    return block


def file_name(block):
    """Return the file name in a block's first line, such as "# app.py"."""
    return re.match(r"# (\w+\.py)\n", block).group(1)


def files(name):
    """Return {file name: its last version} for a page whose Python blocks are whole files."""
    return {file_name(block): block for block in python(name)}


# For each of these pages, one string per code block that identifies it.
TRANSACTIONS = '"shop-1"', '"sums", ["numbers"]', "async def convert", "gen.coroutine"
WEB = "class Orders", "HealthHandler, health"
STREAMS = "PAGE", "class MyFlights", "def routing_keys", "def log_out"
METRICS = "MetricsHandler", "set_meter_provider"
TRACING = "class Orders", "tracing.extract"
HOSTS = "on_server_loaded", "seen = []", "pandas.DataFrame", "def consume_in_thread", "WorkerPlugin"
