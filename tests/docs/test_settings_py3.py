"""docs/settings.rst lists every client setting with its actual default."""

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


def actual_defaults(client_class):
    """Return {setting: default} for a client class, including inherited settings."""
    found = {}
    for each in inspect.getmro(client_class)[:-1]:
        for name, argument in inspect.signature(each.__init__).parameters.items() if "__init__" in vars(each) else ():
            if name != "self" and argument.kind is not argument.VAR_KEYWORD:
                found.setdefault(name, argument.default)
    return found


def parse_default(text):
    """Parse a default value as the page shows it."""
    number = re.match(r"([\d,]+) ?(\w*)$", text)
    if number:
        return int(number.group(1).replace(",", "")) * UNITS[number.group(2)]
    if text == "required":
        return inspect.Parameter.empty
    if "``, ``" in text:
        return tuple(map(parse_default, text.split(", ")))
    return getattr(kiel, text.strip("`"), None) or ast.literal_eval(text.strip("`"))


def sections():
    """Return {section title: text}."""
    found = re.split(r"^(.+)\n-{3,}\n", blocks.page("docs/settings.rst"), flags=re.MULTILINE)[1:]
    return dict(zip(found[::2], found[1::2]))


def documented_defaults():
    """Return the documented defaults as {section: {setting: default}}."""
    return {
        title: {
            name: parse_default(default) for name, default in re.findall(r"^   \* - ``(\w+)``\n     - (.*)", text, re.M)
        }
        for title, text in sections().items()
    }


@pytest.mark.parametrize("section", sorted(SECTIONS))
def test_documented_defaults_match_the_code(section):
    documented = documented_defaults()[section]
    actual = actual_defaults(SECTIONS[section])
    assert documented == {name: actual.get(name) for name in documented}


def foreign_names():
    """Yield (section, setting, its Java or librdkafka name) for every such name on the page."""
    for title, text in sections().items():
        for name, others in re.findall(r"^   \* - ``(\w+)``\n     - .*\n     - .* \((.*``)\)$", text, re.M):
            for other in re.findall(r"``([\w.]+)``", others):
                yield title, name, other


def test_java_or_librdkafka_setting_name_suggests_the_kiel_name():
    checked = 0
    for title, name, other in foreign_names():
        keyword = other.replace(".", "_")
        if keyword not in actual_defaults(SECTIONS[title]):
            with pytest.raises(kiel.UnknownSettingError, match="did you mean %s" % name):
                settings.refuse_unknown(SECTIONS[title], {keyword: 1})
            checked += 1
    assert checked > 20


def test_every_setting_is_documented():
    documented = {name for found in documented_defaults().values() for name in found}
    assert documented == {name for client_class in SECTIONS.values() for name in actual_defaults(client_class)}
