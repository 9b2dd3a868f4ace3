"""``.. settings:: module class`` shows a module's ``SETTINGS``, with the defaults of a client class's constructor."""

import importlib
import inspect
from collections.abc import Iterator
from typing import Any

from generated_text import GeneratedText, list_table

import kiel

HEADER = ("Setting", "Default", "Meaning (Java and librdkafka properties)")
OTHER_MILLISECONDS = ("max_wait_time", "ack_timeout")


def defaults_of(client_class: type) -> dict[str, Any]:
    """Return {setting: default}, including inherited settings."""
    found: dict[str, Any] = {}
    for each in inspect.getmro(client_class)[:-1]:
        for name, argument in inspect.signature(vars(each).get("__init__", lambda: None)).parameters.items():
            if name != "self" and argument.kind is not argument.VAR_KEYWORD:
                found.setdefault(name, argument.default)
    return found


def format_default(name: str, value: Any) -> str:
    if value is inspect.Parameter.empty:
        return "required"
    if isinstance(value, tuple):
        return ", ".join("``%s``" % each.__name__ for each in value) or "``()``"
    if isinstance(value, str):
        return '``"%s"``' % value
    if value is None or isinstance(value, bool):
        return "``%r``" % value
    if name.endswith("_ms") or name in OTHER_MILLISECONDS:
        return f"{value:,}\N{NO-BREAK SPACE}ms"
    for unit, size in ("MiB", 1 << 20), ("KiB", 1 << 10):
        if name.endswith("_bytes") and value % size == 0:
            return f"{value // size} {unit}"
    return f"{value:,}"


def rows(module_name: str, class_name: str) -> Iterator[list[str]]:
    defaults = defaults_of(getattr(kiel, class_name.rpartition(".")[2]))
    for setting in importlib.import_module(module_name).SETTINGS:
        if setting.is_reused:
            continue
        names = ["``%s``" % each for each in setting.properties]
        names += ["``%s``\N{NO-BREAK SPACE}†" % each for each in setting.also]
        default = format_default(setting.name, defaults[setting.name])
        meaning = setting.meaning
        if names:
            meaning += " (%s)" % ", ".join(names)
        yield ["``%s``" % setting.name, default, meaning]


class SettingsTable(GeneratedText):
    required_arguments = 2

    def lines(self) -> Iterator[str]:
        return list_table(HEADER, rows(*self.arguments))


def setup(app: Any) -> dict[str, bool]:
    app.add_directive("settings", SettingsTable)
    return {"parallel_read_safe": True}
