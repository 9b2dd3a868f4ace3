"""The event types of a JSON Schema, which are named by their titles."""

import contextlib
import functools
import json
import operator
import re
from typing import Any

from kiel.schemas.registry import ResolvedSchema


def event_types(schema: ResolvedSchema) -> tuple[str | None, list[tuple[str | None, Any]]]:
    """Return the keyword of a top-level union, or None, and the (title, definition) of each type in it."""
    root = json.loads(schema.text)
    referenced = dict(schema.referenced)

    def title(definition: Any) -> str | None:
        target = definition.get("$ref") if isinstance(definition, dict) else None
        if isinstance(target, str) and target in referenced:
            definition = json.loads(referenced[target])
        elif isinstance(target, str) and target.startswith("#/"):
            with contextlib.suppress(LookupError, TypeError):
                definition = functools.reduce(operator.getitem, target.split("/")[1:], root)
        found = definition.get("title") if isinstance(definition, dict) else None
        return found if isinstance(found, str) else None

    for keyword in ("oneOf", "anyOf") if isinstance(root, dict) and "properties" not in root else ():
        if isinstance(root.get(keyword), list):
            return keyword, [(title(each), each) for each in root[keyword]]
    return None, [(title(root), root)]


def title_of(schema: ResolvedSchema) -> str | None:
    """Return the title that applies to all of a schema's values, or None. The values of a union do not name theirs."""
    keyword, types = event_types(schema)
    return None if keyword else types[0][0]


def is_same_name(first: str, second: str) -> bool:
    """Ignore packages, case and spaces: Java's schema generators title the class shop.OrderPaid as "Order Paid"."""
    return _essence(first) == _essence(second)


def _essence(name: str) -> str:
    return re.sub(r"[\W_]", "", name.rstrip(".").rpartition(".")[2]).casefold()
