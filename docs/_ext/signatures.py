"""Corrects autodoc's signatures, so that the API reference shows which methods to await.

Most of kiel's asynchronous methods are plain functions that return a Future. Only their stubs or decorators say so.
"""

import ast
import functools
import inspect
import pathlib
import pydoc
import re
from typing import Any

from tornado import gen

# The repr of a class or function that is an argument's default
OBJECT_REPR = re.compile(r"<(?:class '[\w.]*\.|function )(\w+)'?>")


@functools.cache
def stub_return_types(owner: type) -> dict[str, str]:
    """Return {method: return type} from the stub of a class, which is empty if the class has none."""
    stub = pathlib.Path(inspect.getfile(owner)).with_suffix(".pyi")
    if not stub.exists():
        return {}
    source = stub.read_text(encoding="utf-8")
    found = {}
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef) and node.name == owner.__name__:
            for method in node.body:
                if isinstance(method, ast.FunctionDef) and method.returns:
                    found[method.name] = ast.get_source_segment(source, method.returns) or ""
    return found


def returns_future(full_name: str, method: Any) -> bool:
    class_name, _, name = full_name.rpartition(".")
    documented: Any = pydoc.locate(class_name)
    for owner in inspect.getmro(documented):
        if owner.__module__.startswith("kiel.") and name in stub_return_types(owner):
            return stub_return_types(owner)[name].startswith("Future")
    return gen.is_coroutine_function(method)


def correct_signature(
    app: Any, kind: str, name: str, target: Any, options: Any, arguments: str | None, returns: str | None
) -> tuple[str, str | None] | None:
    if arguments is None:
        return None
    if kind == "method" and "Future" not in (returns or "") and returns_future(name, target):
        returns = "Future"
    return OBJECT_REPR.sub(r"\1", arguments), returns


def setup(app: Any) -> dict[str, bool]:
    app.connect("autodoc-process-signature", correct_signature)
    return {"parallel_read_safe": True}
