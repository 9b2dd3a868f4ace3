"""docs/settings.rst shows the declaration of every client setting, and process() describes its options."""

import importlib
import inspect
import re

import pytest

import kiel
from kiel import settings
from tests.docs import blocks

pytestmark = pytest.mark.slow

TABLES = re.findall(r"^\.\. settings:: (\S+) kiel\.(\w+)$", blocks.page("docs/settings.rst"), re.M)
CLIENTS = kiel.SingleConsumer, kiel.ManagedConsumer, kiel.GroupedConsumer, kiel.Producer


def declared(module_name):
    return importlib.import_module(module_name).SETTINGS


def test_every_setting_is_declared_once_and_shown():
    shown = [setting.name for module_name, _ in TABLES for setting in declared(module_name) if not setting.is_reused]
    assert sorted(shown) == sorted(set().union(*map(settings.names, CLIENTS)))


def test_share_consumer_declares_every_setting():
    names = {setting.name for setting in declared("kiel.share.consumer") + declared("kiel.clients.client")}
    assert names == settings.names(kiel.ShareConsumer)


@pytest.mark.parametrize("module_name, class_name", TABLES)
def test_java_or_librdkafka_name_suggests_the_kiel_name(module_name, class_name):
    client_class = getattr(kiel, class_name)
    for setting in declared(module_name):
        for other in set(setting.properties + setting.also) - {"partitioner"}:
            with pytest.raises(kiel.UnknownSettingError, match=r"did you mean %s\?" % setting.name):
                settings.refuse_unknown(client_class, {other: 1})


@pytest.mark.parametrize("client_class", CLIENTS[1:3])
def test_group_consumers_default_to_earliest(client_class):
    assert inspect.signature(client_class).parameters["auto_offset_reset"].default == "earliest"


@pytest.mark.parametrize("client_class", CLIENTS[1:3])
def test_every_option_of_process_is_described(client_class):
    _self, _handler, *options = inspect.signature(client_class.process).parameters
    described = re.findall(r"(?::param |doubles up to `)(\w+)", client_class.process.__doc__)
    assert sorted(described) == sorted(["handler", *options])
