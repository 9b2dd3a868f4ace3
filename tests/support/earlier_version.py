"""An earlier version of kiel, for tests in which old and new members share a group."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support import cache, needs, process

FORMAT_2 = "7f657d3"
FORMAT_5 = "1454756a"
# One commit for each of the formats 2 to 5
COMMITS = FORMAT_2, "92f1678", "7a6a3ee", FORMAT_5
FORMAT_6 = "b6c3f02d"
RELEASE_0_11 = "e8ab4bac"
RELEASE_0_13 = "c2594ab4"
RELEASE_0_14 = "d7b59cf2"
RELEASE_0_19 = "4a24e594"
RELEASE_0_20 = "2da3e3cd"
RELEASE_0_21 = "5b66a8ef"
PREVIOUS_RELEASE = RELEASE_0_21
WITHOUT_CLUSTER_ID = RELEASE_0_13
WITHOUT_ASSIGNMENT_TAG = RELEASE_0_13
WITHOUT_SUBSCRIBE = "fbe42f62"
# A version whose commit metadata lacks the group's start
WITHOUT_GROUP_START = FORMAT_5
# What kiel 0.9.3 and 0.20 need on Python 2.7
PYTHON_2_PACKAGES = ["tornado==5.1.1", "kazoo==2.9.0", "six", "javaproperties"]


def export(directory, commit):
    """Write the commit's package and test programs to `directory`, and return the directory."""
    paths = ["kiel", "tests/__init__.py", "tests/support"]
    try:
        archive = process.run(["git", "archive", commit] + paths, cwd=cache.ROOT)
    except (process.ProcessError, OSError) as error:
        pytest.skip("commit %s is not in this clone: %s" % (commit, error))
    process.run(["tar", "x"], archive, cwd=directory)
    print_path = "import kiel, os; print(os.path.abspath(kiel.__file__))"
    assert directory.encode() in process.run([sys.executable, "-c", print_path], cwd=directory)
    return directory


def on_python_3(root: str) -> list[str]:
    """Return the command that starts this interpreter with the kiel package in `root`."""
    return ["env", f"PYTHONPATH={root}", sys.executable]


def on_python_2(root: str) -> list[str]:
    """Return the command that starts Python 2.7 with the kiel package in `root`, and its dependencies."""
    # The exported commits have no compiled extensions, and would warn about that.
    path = os.pathsep.join([root, python_2_packages(*PYTHON_2_PACKAGES)])
    return ["env", "KIEL_PURE=1", f"PYTHONPATH={path}", _find_python_2()]


def python_2_packages(*requirements: str, with_dependencies: bool = True) -> str:
    """Install packages from PyPI for Python 2.7, and return their directory."""
    pip = [_find_python_2(), "-m", "pip", "install", "--quiet", *requirements]
    if not with_dependencies:
        pip.append("--no-deps")
    name = "python2-packages-" + cache.digest(*requirements, with_dependencies)
    return cache.entry(name, lambda target: process.run([*pip, "--target", target], timeout=300))


def _find_python_2() -> str:
    """Return $KIEL_OLD_PYTHON, or else Python 2.7 from PATH, pyenv or conda-forge."""
    if configured := os.environ.get("KIEL_OLD_PYTHON"):
        return configured
    if shutil.which("python2.7"):
        # This may be a pyenv shim, which fails unless its version is selected.
        command = ["env", "PYENV_VERSION=2.7", "python2.7", "-c", "import pip, sys; print(sys.executable)"]
        found = subprocess.run(command, capture_output=True, text=True)
        if found.returncode == 0:
            return found.stdout.strip()
    # A conda environment cannot be moved, as cache.entry() would do.
    prefix = cache.path("python2")
    python = os.path.join(prefix, "bin", "python2.7")
    with cache.locked(prefix + ".lock"):
        if not os.path.exists(python):
            if not shutil.which("micromamba"):
                needs.missing(
                    "the old members need Python 2.7 with pip: install it or micromamba, or set KIEL_OLD_PYTHON"
                )
            create = ["micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "--channel", "conda-forge"]
            process.run([*create, "python=2.7", "pip"], timeout=600)
    return python
