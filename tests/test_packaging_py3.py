"""What importing kiel loads, and what bundlers and free-threaded Python need from it."""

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
    optional = "{'kazoo', 'snappy', 'lz4', 'zstandard', 'tornado.web', 'kiel.clients.admin', 'kiel.processing'}"
    program = "import sys, kiel; print(*%s & set(sys.modules)); " % optional
    program += "print(kiel.zookeeper.__name__, kiel.clients.GroupedConsumer is kiel.GroupedConsumer)"
    assert output_of(program) == ["kiel.zookeeper", "True"]


def test_package_has_no_dynamic_imports_that_bundlers_would_miss():
    # The command line imports the user's modules by name, and the test cluster is not bundled.
    sources = [path for path in PACKAGE.rglob("*.py") if path.relative_to(PACKAGE).parts[0] not in ("cli", "testing")]
    assert [path for path in sources if re.search(rb"import_module|__import__", path.read_bytes())] == []


def test_extensions_declare_free_threading_support():
    declared = [b"freethreading_compatible=True" in path.read_bytes() for path in PACKAGE.rglob("*.pyx")]
    assert declared and all(declared)


@pytest.mark.skipif(not sysconfig.get_config_var("Py_GIL_DISABLED"), reason="requires free-threaded Python")
def test_import_does_not_enable_the_gil_on_free_threaded_python():
    assert output_of("import sys; from kiel import *; print(sys._is_gil_enabled())") == ["False"]
