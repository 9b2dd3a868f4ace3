"""kiel/__init__.pyi, which editors and type checkers read, must match the implementation."""

import os
import subprocess
import sys

import pytest

from tests.docs import blocks

HERE = os.path.dirname(os.path.abspath(__file__))
CONFIG = os.path.join(HERE, "mypy.ini")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.version_info < (3, 10), reason="mypy requires Python 3.10")]


def run(module, arguments, cache):
    """Run a mypy module and return its exit code and output."""
    environment = dict(os.environ, MYPYPATH=blocks.ROOT, MYPY_CACHE_DIR=str(cache))
    done = subprocess.run(
        [sys.executable, "-m", module] + arguments, cwd=str(cache), env=environment, capture_output=True, text=True
    )
    return done.returncode, done.stdout + done.stderr


def test_mypy_infers_record_types_and_rejects_invalid_calls(tmp_path):
    programs = [os.path.join(HERE, name) for name in ("program.py", "headers_and_records.py")]
    code, output = run("mypy", ["--config-file", CONFIG] + programs, tmp_path)
    assert code == 0, output


def test_stub_matches_runtime_names_signatures_and_defaults(tmp_path):
    allowed = ["--allowlist", os.path.join(HERE, "stubtest.txt")]
    code, output = run("mypy.stubtest", ["kiel", "--concise", "--mypy-config-file", CONFIG] + allowed, tmp_path)
    assert code == 0, output
