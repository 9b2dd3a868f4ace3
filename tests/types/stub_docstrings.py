"""Copies into the stubs the docstrings that editors cannot find: ``python -m tests.types.stub_docstrings``.

For a name in a stub, editors show the docstring of the same definition in the module beside it. They need a copy only
if the definition is elsewhere, such as in a mixin.
"""

import ast
import importlib
import inspect
import pathlib
import textwrap
from collections.abc import Iterator

import kiel

PACKAGE = pathlib.Path(kiel.__file__).parent
STUBS = sorted([*PACKAGE.glob("clients/*.pyi"), *PACKAGE.glob("zookeeper/*.pyi")])

type Definition = ast.ClassDef | ast.FunctionDef


def module_name(stub: pathlib.Path) -> str:
    return ".".join(stub.relative_to(PACKAGE.parent).with_suffix("").parts)


def classes(stub: pathlib.Path) -> Iterator[tuple[ast.ClassDef, type]]:
    """Yield each class of a stub with its implementation."""
    module = importlib.import_module(module_name(stub))
    for node in ast.parse(stub.read_bytes()).body:
        if isinstance(node, ast.ClassDef):
            yield node, getattr(module, node.name)


def _defined_elsewhere(stub: pathlib.Path) -> Iterator[tuple[Definition, object]]:
    for node, implementation in classes(stub):
        if implementation.__module__ != module_name(stub):
            yield node, implementation
        for method in node.body:
            is_public = isinstance(method, ast.FunctionDef) and not method.name.startswith("_")
            if is_public and method.name not in vars(implementation):
                yield method, getattr(implementation, method.name)


def updated(stub: pathlib.Path) -> str:
    """Return the text of a stub with current docstrings."""
    lines = stub.read_text(encoding="utf-8").splitlines()
    for node, implementation in reversed(list(_defined_elsewhere(stub))):
        text = inspect.getdoc(implementation)
        if not text:
            continue
        literal = f'"""{text}\n"""' if "\n" in text else f'"""{text}"""'
        docstring = textwrap.indent(literal, " " * (node.col_offset + 4)).splitlines()
        first = node.body[0]
        if ast.get_docstring(node) is not None:
            lines[first.lineno - 1 : first.end_lineno] = docstring
        elif isinstance(node, ast.ClassDef):
            lines[first.lineno - 1 : first.lineno - 1] = [*docstring, ""]
        else:
            lines[first.lineno - 1 : first.lineno] = [lines[first.lineno - 1].replace(": ...", ":"), *docstring]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    for each in STUBS:
        each.write_text(updated(each), encoding="utf-8")
