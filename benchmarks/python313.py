"""Prepares Python 3.13 for the scenarios that require it, whichever Python runs the benchmarks."""

import contextlib
import importlib.metadata
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from benchmarks.instructions import builds
from benchmarks.provenance import Machine
from tests.support import cache

PYTHON = os.environ.get("KIEL_PYTHON313", "python3.13")
KIEL_REQUIRES = ["six", "javaproperties", "tornado", "kazoo", "python-snappy", "cramjam", "zstandard", "google-crc32c"]
PACKAGES = [*KIEL_REQUIRES, "aiokafka", "orjson", "Cython"]
PRINT_MACHINE = "import json; from benchmarks import report; print(json.dumps(report.machine()))"


class Interpreter(NamedTuple):
    """A process that starts in `directory` imports a kiel that was compiled for `executable`."""

    executable: str
    directory: str
    machine: Machine


def _version() -> str:
    advice = "Install Python 3.13, or set KIEL_PYTHON313 to its path."
    try:
        version = subprocess.check_output([PYTHON, "-VV"], text=True).strip()
    except (OSError, subprocess.CalledProcessError) as error:
        raise builds.BenchmarkError(f"Cannot run {PYTHON}: {error}. {advice}") from None
    if not version.startswith("Python 3.13."):
        raise builds.BenchmarkError(f"{PYTHON} is {version}. {advice}")
    return version


def _environment() -> str:
    """Return the Python of a cached virtual environment, which has the same package versions as this one."""
    pinned = [f"{name}=={importlib.metadata.version(name)}" for name in PACKAGES]

    def create(target: str) -> None:
        builds.run(PYTHON, "-m", "venv", target)
        # setuptools is not pinned, because the version that an older Python bundles cannot be imported on 3.13.
        builds.run(Path(target, "bin", "python"), "-m", "pip", "install", "--quiet", "setuptools", *pinned)

    return os.path.join(cache.entry("bench-python313-" + cache.digest(_version(), *pinned), create), "bin", "python")


@contextlib.contextmanager
def prepared() -> Iterator[Interpreter]:
    """Copy the working tree's kiel, and compile it. Raises BenchmarkError if a step fails."""
    executable = _environment()
    with tempfile.TemporaryDirectory(prefix="kiel-bench-") as scratch:
        tree = Path(scratch, "tree")
        builds.export(None, tree)
        variables = dict(os.environ, PYTHONPATH=str(builds.ROOT))
        builds.run(executable, "-m", __name__, cwd=tree, env=variables)
        machine = builds.run(executable, "-c", PRINT_MACHINE, cwd=tree, env=variables)
        yield Interpreter(executable, str(tree), json.loads(machine))


def main() -> None:
    """Add extensions for the running Python to the kiel in the current directory."""
    tree = Path.cwd()
    extensions = builds.cached_extensions(tree)
    if not extensions.exists():
        builds.build_extensions(tree, extensions)
    builds.install(tree, extensions)


if __name__ == "__main__":
    main()
