"""The packages of kiel/coordination/ stay apart. tests/test_layers.py checks kiel's top-level packages."""

import ast
import os
import re

import pytest

import kiel

ROOT = os.path.dirname(os.path.abspath(kiel.__file__))
COORDINATION = os.path.join(ROOT, "coordination")

# A package may import only those that follow it.
PACKAGES = ["zookeeper_groups", "members", "transactions", "standalone", "skips", "starts", "offsets"]

# The modules directly in coordination/ that a package may import. They import no package.
SHARED_MODULES = {"error_pacing", "partition_lists", "subscription"}


def read(path):
    with open(path, encoding="utf-8") as source:
        return source.read()


def parse(path):
    with open(path, "rb") as source:
        return ast.parse(source.read())


def sources(folder):
    return [os.path.join(each, name) for each, _, names in os.walk(folder) for name in names if name.endswith(".py")]


def runtime_imports(module):
    """Yield the entries of coordination/ that a module imports, except lazily for its annotations."""
    for node in ast.walk(module):
        if isinstance(node, (ast.Import, ast.ImportFrom)) and not node.is_lazy:
            prefix = "%s." % node.module if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names:
                if (prefix + alias.name).startswith("kiel.coordination."):
                    yield (prefix + alias.name).split(".")[2]


def test_coordination_has_at_most_20_entries():
    entries = [name for name in os.listdir(COORDINATION) if name != "__pycache__" and not name.endswith(".pyc")]
    assert len(entries) <= 20


def test_every_package_is_ordered_and_has_a_docstring():
    found = [name for name in os.listdir(COORDINATION) if sources(os.path.join(COORDINATION, name))]
    assert sorted(found) == sorted(PACKAGES)
    for package in found:
        assert ast.get_docstring(parse(os.path.join(COORDINATION, package, "__init__.py"))), package


@pytest.mark.parametrize("package", PACKAGES)
def test_package_imports_only_later_packages_and_shared_modules(package):
    allowed = SHARED_MODULES.union(PACKAGES[PACKAGES.index(package) :])
    for path in sources(os.path.join(COORDINATION, package)):
        assert set(runtime_imports(parse(path))) <= allowed, path


def test_shared_modules_import_no_package():
    for name in SHARED_MODULES:
        assert set(runtime_imports(parse(os.path.join(COORDINATION, name + ".py")))) <= SHARED_MODULES, name


def test_lazy_imports_are_ignored():
    source = "from kiel.coordination import starts\nlazy from kiel.coordination.skips import a\n"
    source += "def f():\n    import kiel.coordination.offsets.commits\n"
    assert list(runtime_imports(ast.parse(source))) == ["starts", "offsets"]


def test_group_offsets_has_no_aliases():
    source = read(os.path.join(COORDINATION, "offsets", "group_offsets.py"))
    assert "self.commits = Commits(" in source
    assert re.findall(r"self\.\w+ = self\.\w+\.\w+\n", source) == []
