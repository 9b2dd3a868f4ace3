"""Compares the instructions per record of two versions of kiel, and the distinct functions of one live record.

    python -m benchmarks.instructions main                   the working tree against main
    python -m benchmarks.instructions HEAD~3 HEAD            two commits
    python -m benchmarks.instructions main --only awaited    some rows

Both versions run with this Python and its libraries, against the second version's embedded cluster. The counts include
the application, asyncio, msgspec and lz4, but neither the broker nor the kernel.
"""

import argparse
import importlib.util
import os
import re
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.instructions import builds
from benchmarks.instructions.builds import BenchmarkError

# The number of counted records in each row
ROWS = {
    "bursts": 10000,
    "awaited": 500,
    "async_for": 20000,
    "consume_records": 20000,
    "process": 10000,
    "process_otel": 10000,
    "loop": 20000,
    "live": 500,
    "live_loop": 500,
    "live_process": 500,
    "live_floor": 500,
}
LIVE_ROWS = [row for row in ROWS if row.startswith("live")]


def check_requirements() -> None:
    if not shutil.which("valgrind"):
        raise BenchmarkError("valgrind is not on PATH. Install it, for example with: apt-get install valgrind")
    for module in ("Cython", "setuptools"):
        if not importlib.util.find_spec(module):
            raise BenchmarkError(f"{module} is not installed. Run: pip install -r benchmarks/requirements.txt")
    if os.environ.get("KIEL_PURE", "0") not in ("", "0"):
        raise BenchmarkError("This benchmark measures the compiled extensions. Unset KIEL_PURE.")


def run_in(tree: Path, *command: str) -> list[str]:
    """Return the words that a command prints."""
    # Python searches the current directory first, so kiel comes from the tree, and the benchmark from this checkout.
    environment = {name: value for name, value in os.environ.items() if not re.match("PYTHON(?!HOME$)", name)}
    environment.update(PYTHONPATH=str(builds.ROOT), PYTHONHASHSEED="0")
    return builds.run(*command, cwd=tree, env=environment).decode().split()


def count(tree: Path, broker_tree: Path, rows: list[str]) -> list[float]:
    """Return each row's instructions per record."""
    valgrind = ["valgrind", "--quiet", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={tree}/counts.%p"]
    client = [sys.executable, "-m", "benchmarks.instructions.client", str(broker_tree)]
    client += [f"{row}={ROWS[row]}" for row in rows]
    pids = run_in(tree, *valgrind, *client)
    totals = [int((tree / f"counts.{pid}").read_bytes().rpartition(b"summary:")[2]) for pid in pids]
    return [(after - before) / ROWS[row] for row, before, after in zip(rows, totals[::2], totals[1::2])]


def count_functions(tree: Path, broker_tree: Path, rows: list[str]) -> list[float]:
    """Return each row's distinct functions per record."""
    command = [sys.executable, "-m", "benchmarks.instructions.footprint", str(broker_tree)]
    return [int(run_in(tree, *command, row, str(ROWS[row]))[0]) for row in rows]


def show(heading: str, labels: list[str], rows: list[str], counts: list[list[float]]) -> None:
    print(f"{heading:<20}{labels[0]:>14}{labels[1]:>14}{'ratio':>8}")
    for row, before, after in zip(rows, *counts):
        print(f"{row:<20}{before:>14,.0f}{after:>14,.0f}{after / before:>8.3f}")


def compare(base: str, new: str | None, rows: list[str], jobs: int) -> None:
    with tempfile.TemporaryDirectory(prefix="kiel-instructions-") as directory, ThreadPoolExecutor(jobs) as pool:
        trees = [Path(directory, "a"), Path(directory, "b")]
        labels = list(map(builds.export, (base, new), trees))
        extensions = list(map(builds.cached_extensions, trees))
        missing = {cached: tree for cached, tree in zip(extensions, trees) if not cached.exists()}
        if missing:
            print("Compiling the extensions", file=sys.stderr)
            list(pool.map(builds.build_extensions, missing.values(), missing))
        list(pool.map(builds.install, trees, extensions))
        print("Counting instructions per record", file=sys.stderr)
        counts = list(pool.map(lambda tree: count(tree, trees[1], rows), trees))
        live = [row for row in rows if row in LIVE_ROWS]
        functions = list(pool.map(lambda tree: count_functions(tree, trees[1], live), trees))
    show("instructions", labels, rows, counts)
    if live:
        print()
        show("distinct functions", labels, live, functions)


def main() -> None:
    parser = argparse.ArgumentParser(
        "python -m benchmarks.instructions", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("base", help="the commit to compare against")
    parser.add_argument("new", nargs="?", help="the commit to measure (default: the working tree)")
    parser.add_argument("--only", default=",".join(ROWS), metavar="ROW,...", help="default: %(default)s")
    parser.add_argument("--jobs", type=int, choices=(1, 2), default=2, help="versions to run at once (default: 2)")
    arguments = parser.parse_args()
    rows = arguments.only.split(",")
    for row in rows:
        if row not in ROWS:
            parser.error(f"unknown row {row!r}; choose from {', '.join(ROWS)}")
    try:
        check_requirements()
        compare(arguments.base, arguments.new, rows, arguments.jobs)
    except BenchmarkError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
