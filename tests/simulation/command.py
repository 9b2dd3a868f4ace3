"""Runs the simulation's command for the tests. It needs its own interpreter, with a fixed string hash seed."""

import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
HASH_SEED = "0"


def run_simulation(*arguments):
    """Return the CompletedProcess, with all output in ``stdout``."""
    command = [sys.executable, "-m", "tests.simulation", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
