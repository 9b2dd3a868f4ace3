"""kiel/__init__.pyi, from which editors and type checkers know kiel: it has to say what is so."""

import os
import subprocess
import sys

import pytest

from tests.docs import blocks

HERE = os.path.dirname(os.path.abspath(__file__))
CONFIG = os.path.join(HERE, "mypy.ini")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.version_info < (3, 10), reason="mypy takes Python 3.10")]


def run(module, arguments, cache):
    """Give the exit code of a module of mypy's, and what it has printed."""
    environment = dict(os.environ, MYPYPATH=blocks.ROOT, MYPY_CACHE_DIR=str(cache))
    done = subprocess.run(
        [sys.executable, "-m", module] + arguments, cwd=str(cache), env=environment, capture_output=True, text=True
    )
    return done.returncode, done.stdout + done.stderr


def test_a_checker_knows_the_types_of_records_and_finds_mistakes(tmp_path):
    programs = [os.path.join(HERE, name) for name in ("program.py", "headers_and_records.py")]
    code, said = run("mypy", ["--config-file", CONFIG] + programs, tmp_path)
    assert code == 0, said


def test_the_stub_has_the_names_arguments_and_defaults_of_the_package(tmp_path):
    allowed = ["--allowlist", os.path.join(HERE, "stubtest.txt")]
    code, said = run("mypy.stubtest", ["kiel", "--concise", "--mypy-config-file", CONFIG] + allowed, tmp_path)
    assert code == 0, said
