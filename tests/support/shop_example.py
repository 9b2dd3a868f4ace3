"""Runs examples/shop, in the test's process or in its own."""

import os
import re
import sys

from tornado import gen

from tests.docs import blocks
from tests.support.waiting import until

DIRECTORY = os.path.join(blocks.ROOT, "examples", "shop")
SERVE = os.path.join(DIRECTORY, "serve.py")
ALERTS = os.path.join(DIRECTORY, "alerts.yml")
FILES = {name: blocks.page(os.path.join(DIRECTORY, name)) for name in os.listdir(DIRECTORY) if name.endswith(".py")}
MODULES = ["validation", "billing", "archive", "pages", "handlers", "shop"]


def alert_rules(group):
    """Return the text of a Prometheus rule file with one group of the shipped rules."""
    return "groups:\n" + re.search(r"(?m)^  - name: %s\n(?:    .*\n)+" % group, blocks.page(ALERTS))[0]


def load(*replacements):
    """Return the Shop class, after making each (old, new) replacement in the shop's source."""
    return namespace(*replacements)["Shop"]


def namespace(*replacements):
    code = "\n".join(FILES[name + ".py"] for name in MODULES)
    for old, new in replacements:
        assert code.count(old) == 1
        code = code.replace(old, new)
    names = {}
    exec(re.sub("from (%s) import .*" % "|".join(MODULES), "", code), names)
    return names


@gen.coroutine
def start(server, script, *options):
    """Start the shop in a new ``process.Server``, and return the port of the curl command that it prints."""
    server.start([sys.executable, script, "--port", "0"] + list(options))
    command = re.compile(r"curl -L -d item=book 127.0.0.1:(\d+)/orders")
    found = yield until(lambda: command.search(server.log()), describe=server.log)
    return int(found.group(1))
