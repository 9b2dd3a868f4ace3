"""docs/settings.rst has each setting of each client, with the default that it has in the code."""

import ast
import inspect
import re

import pytest

import kiel
from kiel import settings
from kiel.clients.client import Client
from kiel.clients.consumer import BaseConsumer
from tests.docs import blocks

UNITS = {"ms": 1, "KiB": 1024, "MiB": 1024 * 1024, "": 1}
SECTIONS = {
    "Every client": Client,
    "Every consumer": BaseConsumer,
    "SingleConsumer": kiel.SingleConsumer,
    "ManagedConsumer": kiel.ManagedConsumer,
    "GroupedConsumer": kiel.GroupedConsumer,
    "Producer": kiel.Producer,
}


def in_code(kind):
    """{setting: default} of a client and of those that it is derived from."""
    found = {}
    for each in inspect.getmro(kind)[:-1]:
        for name, argument in inspect.signature(each.__init__).parameters.items() if "__init__" in vars(each) else ():
            if name != "self" and argument.kind is not argument.VAR_KEYWORD:
                found.setdefault(name, argument.default)
    return found


def value(text):
    """What a default is that is shown as this text."""
    number = re.match(r"([\d,]+) ?(\w*)$", text)
    if number:
        return int(number.group(1).replace(",", "")) * UNITS[number.group(2)]
    if text == "required":
        return inspect.Parameter.empty
    if "``, ``" in text:
        return tuple(map(value, text.split(", ")))
    return getattr(kiel, text.strip("`"), None) or ast.literal_eval(text.strip("`"))


def sections():
    """{section: its text}"""
    found = re.split(r"^(.+)\n-{3,}\n", blocks.page("docs/settings.rst"), flags=re.MULTILINE)[1:]
    return dict(zip(found[::2], found[1::2]))


def on_page():
    """{section: {setting: default}}"""
    return {
        title: {name: value(default) for name, default in re.findall(r"^   \* - ``(\w+)``\n     - (.*)", text, re.M)}
        for title, text in sections().items()
    }


@pytest.mark.parametrize("section", sorted(SECTIONS))
def test_the_defaults_are_those_of_the_code(section):
    said = on_page()[section]
    real = in_code(SECTIONS[section])
    assert said == {name: real.get(name) for name in said}


def others_names():
    """(section, setting, what Java or librdkafka call it) of all that the page has."""
    for title, text in sections().items():
        for name, others in re.findall(r"^   \* - ``(\w+)``\n     - .*\n     - .* \((.*``)\)$", text, re.M):
            for other in re.findall(r"``([\w.]+)``", others):
                yield title, name, other


def test_who_knows_other_clients_names_is_told_ours():
    asked = 0
    for title, name, other in others_names():
        typed = other.replace(".", "_")
        if typed not in in_code(SECTIONS[title]):
            with pytest.raises(kiel.UnknownSettingError, match="did you mean %s" % name):
                settings.refuse_unknown(SECTIONS[title], {typed: 1})
            asked += 1
    assert asked > 20


def test_no_setting_is_left_out():
    said = {name for found in on_page().values() for name in found}
    assert said == {name for kind in SECTIONS.values() for name in in_code(kind)}
