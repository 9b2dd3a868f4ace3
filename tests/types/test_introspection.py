"""Tools that evaluate annotations, such as help(), inspect and mock, work on all of kiel."""

import annotationlib
import functools
import importlib
import inspect
import pathlib
import pickle
import pydoc
import subprocess
import sys
import typing
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest

import kiel
from tests.docs import blocks

PACKAGE = pathlib.Path(kiel.__file__).parent
PATHS = [path.relative_to(PACKAGE.parent) for path in PACKAGE.rglob("*.py") if path.stem != "__main__"]
MODULES = sorted(".".join(path.with_suffix("").parts).removesuffix(".__init__") for path in PATHS)
PUBLIC_MODULES = ["kiel", "kiel.sasl", "kiel.schemas", "kiel.testing", "kiel.web"]
OPTIONAL_PACKAGES = """
    aws_msk_iam_sasl_signer cryptography eventlet fastavro gevent google.protobuf gssapi jsonschema_rs opentelemetry
    prometheus_client puresasl pydantic pydantic_core pytest
""".split()


def definitions(owner: Any, module_name: str) -> Iterator[Any]:
    """Yield the classes, functions and type aliases that a module or class defines, including nested classes."""
    for member in list(vars(owner).values()):
        match member:
            case property(fget=function) | functools.cached_property(func=function):
                member = function
            case classmethod() | staticmethod():
                member = member.__func__
        is_definition = inspect.isfunction(member) or isinstance(member, (type, typing.TypeAliasType))
        if is_definition and member.__module__ == module_name:
            yield member
            if isinstance(member, type) and member.__qualname__.startswith(getattr(owner, "__qualname__", "")):
                yield from definitions(member, module_name)


def evaluate(definition: Any) -> None:
    if isinstance(definition, typing.TypeAliasType):
        annotationlib.call_evaluate_function(definition.evaluate_value, annotationlib.Format.VALUE)
        return
    typing.get_type_hints(definition)
    if inspect.isfunction(definition):
        inspect.signature(definition)


def test_every_annotation_can_be_evaluated() -> None:
    evaluated, failures = set(), []
    for name in MODULES:
        module = importlib.import_module(name)
        for each in [module, *definitions(module, name)]:
            try:
                evaluate(each)
            except (AttributeError, ImportError, NameError, TypeError) as error:
                failures.append(f"{name}: {getattr(each, '__qualname__', each.__name__)}: {error!r}")
            evaluated.add(id(each))
    assert {id(kiel.Table), id(kiel.Transaction.produce), id(kiel.ShareConsumer.subscribed.fget)} <= evaluated
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("module_name", PUBLIC_MODULES)
def test_public_names_can_be_documented_and_mocked(module_name: str) -> None:
    module = importlib.import_module(module_name)
    for name in module.__all__:
        public = getattr(module, name)
        if callable(public):
            assert public.__name__ in pydoc.plain(pydoc.render_doc(public))
            assert callable(mock.create_autospec(public))


def run(source: str) -> str:
    done = subprocess.run([sys.executable, "-c", source], cwd=blocks.ROOT, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


def test_help_and_signatures_need_no_optional_package() -> None:
    source = f"""if True:
        import importlib, inspect, pydoc, sys
        sys.modules.update(dict.fromkeys({OPTIONAL_PACKAGES}))
        for module in map(importlib.import_module, {PUBLIC_MODULES}):
            for public in [getattr(module, name) for name in module.__all__]:
                for _, method in [("", public), *inspect.getmembers(public)]:
                    if inspect.isfunction(method):
                        inspect.signature(method)
            print(pydoc.plain(pydoc.render_doc(module)))
    """
    assert "class Producer(" in run(source)


def test_import_loads_optional_clients_only_on_use() -> None:
    optional = ["kazoo", "kiel.clients.admin", "kiel.blocking", "kiel.share.consumer", "kiel.table"]
    optional += ["kiel.web", "kiel.zookeeper", "tornado.web"]
    source = f"""if True:
        import sys, kiel
        from unittest import mock
        assert set(kiel.__all__) <= set(dir(kiel))
        print([name for name in {optional} if name in sys.modules])
        with mock.patch("kiel.Admin") as patched:
            assert kiel.Admin is patched
        print(kiel.Admin.__module__)
        from kiel import *
        print([name for name in {optional} if name not in sys.modules])
    """
    assert run(source).splitlines() == ["[]", "kiel.clients.admin", "[]"]


def test_public_names_are_members_and_can_be_pickled() -> None:
    members = dict(inspect.getmembers(kiel))
    for name in kiel.__all__:
        assert pickle.loads(pickle.dumps(members[name])) is getattr(kiel, name)
    assert {*kiel.exc.__all__, *kiel.groups.__all__} <= set(kiel.__all__)
