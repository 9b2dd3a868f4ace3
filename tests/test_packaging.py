"""What importing kiel loads, and what bundlers and free-threaded Python need from it."""

import os
import pathlib
import re
import subprocess
import sys
import sysconfig

import pytest

import kiel

PACKAGE = pathlib.Path(kiel.__file__).parent


def output_of(program):
    return subprocess.check_output([sys.executable, "-c", program], cwd=PACKAGE.parent, text=True).split()


def test_optional_modules_are_imported_on_first_use():
    optional = "{'kazoo', 'snappy', 'cramjam', 'zstandard', 'tornado.web', "
    optional += "'kiel.clients.admin', 'kiel.handlers.tracker.record_tracker'}"
    program = "import sys, kiel; print(*%s & set(sys.modules)); " % optional
    program += "print(kiel.clients.GroupedConsumer is kiel.GroupedConsumer)"
    assert output_of(program) == ["True"]


@pytest.mark.parametrize("pure, warnings", [("", 1), ("1", 0)])
def test_missing_extension_warns_once_unless_kiel_pure_is_set(pure, warnings):
    program = "import sys; sys.modules['kiel.protocol.records.compiled'] = None; import kiel; "
    program += "kiel.Producer('localhost'); kiel.SingleConsumer('localhost')"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=PACKAGE.parent,
        env=dict(os.environ, KIEL_PURE=pure),
        capture_output=True,
        text=True,
        check=True,
    )
    assert ["pure Python record codec" in line for line in done.stderr.splitlines()] == [True] * warnings


def test_package_has_no_dynamic_imports_that_bundlers_would_miss():
    # The command line imports the user's modules by name, and the test cluster is not bundled.
    sources = [path for path in PACKAGE.rglob("*.py") if path.relative_to(PACKAGE).parts[0] not in ("cli", "testing")]
    # A schema from the registry names the built-in Protobuf files that it imports.
    sources.remove(PACKAGE / "schemas" / "protobuf_classes.py")
    assert [path for path in sources if re.search(rb"import_module|__import__", path.read_bytes())] == []


def test_extensions_declare_free_threading_support():
    declared = [b"freethreading_compatible=True" in path.read_bytes() for path in PACKAGE.rglob("*.pyx")]
    assert declared and all(declared)


@pytest.mark.skipif(not sysconfig.get_config_var("Py_GIL_DISABLED"), reason="requires free-threaded Python")
def test_import_does_not_enable_the_gil_on_free_threaded_python():
    assert output_of("import sys; from kiel import *; print(sys._is_gil_enabled())") == ["False"]
