"""Tables of the lists that kiel's code holds: API versions, metrics, response handlers and the options of process().

``metrics`` takes entries of the form ``name: text``, which continue on indented lines.
An entry whose name the code does not have is an error.
"""

import importlib
import inspect
import pkgutil
import re
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from generated_text import GeneratedText, list_table
from settings_table import format_default

import kiel
import kiel.protocol
from kiel.protocol.schema import Request
from kiel.share.unsupported_settings import UNSUPPORTED_OPTIONS
from kiel.web import metric_collector, prometheus

CLIENTS = "SingleConsumer", "GroupedConsumer", "ManagedConsumer", "ShareConsumer", "Producer", "Admin"

# Kafka's names for the APIs that kiel names otherwise
API_NAMES = {"offset": "ListOffsets", "group_coordinator": "FindCoordinator"}


def entries(content: Iterable[str], names: Collection[str]) -> dict[str, str]:
    found = dict(entry.split(": ", 1) for entry in re.sub(r"\n +", " ", "\n".join(content)).splitlines() if entry)
    if unknown := sorted(found.keys() - names):
        raise ValueError("kiel does not have these names: %s" % ", ".join(unknown))
    return found


def api_versions() -> Iterator[list[str]]:
    requests = {}
    for module in pkgutil.iter_modules(kiel.protocol.__path__, "kiel.protocol."):
        if not module.name.endswith(".compiled"):
            for each in vars(importlib.import_module(module.name)).values():
                if isinstance(each, type) and Request in each.__bases__ and each.api:
                    requests[each.api] = each
    for api, request in sorted(requests.items(), key=lambda item: item[1].key):
        versions = "\N{EN DASH}".join(map(str, sorted(set(request.versions))))
        yield [API_NAMES.get(api, api.title().replace("_", "")), versions]


def metrics(content: Iterable[str]) -> Iterator[list[str]]:
    instruments = {each.name: each for each in metric_collector.INSTRUMENTS}
    meanings = entries(content, instruments)
    for name, each in sorted(instruments.items()):
        exported = prometheus.name_of(each) + ("_total" if each.kind == metric_collector.COUNTER else "")
        yield ["``%s`` (``%s``)" % (name, exported), each.kind, meanings.get(name, each.text)]


def response_handlers() -> Iterator[list[str]]:
    for client in CLIENTS:
        apis = re.findall(r"\bhandle_(\w+)_response\b", " ".join(dir(getattr(kiel, client))))
        yield [client, ", ".join("``%s``" % api for api in apis)]


def process_options() -> Iterator[list[str]]:
    _self, _handler, *parameters = inspect.signature(kiel.ManagedConsumer.process).parameters.values()
    for name, default in sorted((each.name, each.default) for each in parameters):
        mark = " ‡" if name in UNSUPPORTED_OPTIONS else ""
        yield ["``%s``%s" % (name, mark), format_default(name, default)]


class ApiVersions(GeneratedText):
    def lines(self) -> Iterator[str]:
        return list_table(("API", "Versions"), api_versions())


class Metrics(GeneratedText):
    """Lists every metric. An entry replaces the short description that the exporters publish."""

    has_content = True

    def lines(self) -> Iterator[str]:
        return list_table(("Metric (Prometheus name)", "Type", "Meaning"), metrics(self.content))


class ResponseHandlers(GeneratedText):
    def lines(self) -> Iterator[str]:
        return list_table(("Client", "Values of ``<api>`` with a built-in handler"), response_handlers())


class ProcessOptions(GeneratedText):
    """Lists each option's default, and marks those that a ShareConsumer refuses."""

    def lines(self) -> Iterator[str]:
        return list_table(("Option", "Default"), process_options())


def setup(app: Any) -> dict[str, bool]:
    app.add_directive("api-versions", ApiVersions)
    app.add_directive("metrics", Metrics)
    app.add_directive("response-handlers", ResponseHandlers)
    app.add_directive("process-options", ProcessOptions)
    return {"parallel_read_safe": True}
