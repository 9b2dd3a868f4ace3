"""A package imports only from those below it, as DESIGN.md shows them."""

import ast
import collections
import functools
import pathlib

import pytest

import kiel

ROOT = pathlib.Path(kiel.__file__).parent

# From top to bottom. "top" stands for the other modules directly in kiel/.
LAYERS = """
    cli web shutdown
    table blocking share
    handlers.loop handlers.process handlers.failures handlers.tracker handlers
    schemas properties
    clients
    coordination
    consuming consuming.fetching consuming.offsets consuming.partitions
    producing.transactions producing
    serde
    cluster connection groups zookeeper protocol sasl
    net
    compression metrics
    tracing runtime
    top
""".split()

# These are the entry points, which import every layer.
ENTRY_POINTS = {ROOT / "__init__.py", ROOT / "__main__.py"}


def name_of(path):
    return ".".join(path.relative_to(ROOT).with_suffix("").parts)


def layer_of(name):
    """Return the innermost layer that contains a module, or one of its attributes."""
    if name in kiel.__all__:
        return "clients"
    layers = [layer for layer in [*LAYERS, "testing"] if f"{name}.".startswith(f"{layer}.")]
    return max(layers, key=len, default="top")


def eager_imports(source):
    """Yield the names below ``kiel.`` that a module imports, in functions too, unless the import is lazy."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, (ast.Import, ast.ImportFrom)) and not node.is_lazy:
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names:
                if (prefix + alias.name).startswith("kiel."):
                    yield (prefix + alias.name).removeprefix("kiel.")


@functools.cache
def modules_by_layer():
    found = collections.defaultdict(list)
    for path in sorted(set(ROOT.rglob("*.py")) - ENTRY_POINTS):
        found[layer_of(name_of(path))].append(path)
    return found


@pytest.mark.parametrize("layer", LAYERS)
def test_layer_imports_only_from_below(layer):
    allowed = LAYERS[LAYERS.index(layer) :]
    paths = modules_by_layer()[layer]
    assert paths
    found = [(name_of(path), name) for path in paths for name in eager_imports(path.read_bytes())]
    assert [(module, name) for module, name in found if layer_of(name) not in allowed] == []


def test_testing_package_uses_only_the_codecs_and_the_public_clients():
    layers = {layer_of(name) for path in modules_by_layer()["testing"] for name in eager_imports(path.read_bytes())}
    assert layers <= {"testing", "clients", "producing", "serde", "protocol", "net", "compression", "runtime", "top"}


def test_every_package_is_a_layer_or_inside_one():
    packages = {path.parent.name for path in ROOT.glob("*/__init__.py")}
    assert packages == {layer.split(".")[0] for layer in LAYERS} - {"top", "tracing"} | {"testing"}


def test_every_package_has_a_docstring():
    paths = ROOT.rglob("__init__.py")
    assert [path for path in paths if not ast.get_docstring(ast.parse(path.read_bytes()))] == []


@pytest.mark.parametrize("folder", [".", "clients", "consuming"])
def test_folder_has_at_most_20_modules(folder):
    assert len(list((ROOT / folder).glob("*.py"))) <= 20


def test_only_lazy_imports_are_ignored():
    source = "from kiel import web\nlazy from kiel.cli import a\ndef f():\n    import kiel.share.consumer\n"
    assert list(eager_imports(source)) == ["web", "share.consumer"]
