"""An editor, which reads the stubs, shows the same docstrings as help()."""

import ast
import pathlib

import pytest

from tests.types import stub_docstrings

each_stub = pytest.mark.parametrize("stub", stub_docstrings.STUBS, ids=lambda stub: stub.name)


@each_stub
def test_copied_docstrings_are_current(stub: pathlib.Path) -> None:
    is_current = stub.read_text(encoding="utf-8") == stub_docstrings.updated(stub)
    assert is_current, "run: python -m tests.types.stub_docstrings"


@each_stub
def test_stub_declares_each_override_that_has_its_own_docstring(stub: pathlib.Path) -> None:
    """Otherwise an editor shows the docstring of the base class's method."""
    missing = []
    for node, implementation in stub_docstrings.classes(stub):
        declared = {each.name for each in node.body if isinstance(each, ast.FunctionDef)}
        for name, member in vars(implementation).items():
            if name.startswith("_") or name in declared or not callable(member):
                continue
            inherited = [getattr(base, name).__doc__ for base in implementation.__bases__ if hasattr(base, name)]
            if inherited and member.__doc__ not in [None, *inherited]:
                missing.append(f"{node.name}.{name}")
    assert missing == []
