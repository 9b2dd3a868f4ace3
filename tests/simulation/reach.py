"""Prints the branch coverage of the code that the simulation guards: ``python -m tests.simulation.reach [SEEDS]``.

It takes the arguments of ``python -m tests.simulation`` after its own, and runs the quick seeds by default.
"""

import argparse
import collections
import json
import os
import pathlib
import subprocess
import sys
import tempfile

from tests.simulation.command import HASH_SEED, ROOT

PACKAGES = ("producing", "consuming", "groups", "coordination", "share", "handlers", "table", "clients/transaction")


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.reach", description=__doc__, allow_abbrev=False)
    parser.add_argument("--files", action="store_true", help="also print the coverage of each file")
    parser.add_argument("--json", metavar="PATH", help="save coverage.py's report, which lists each missed branch")
    return parser.parse_known_args()


def measure(seed_arguments, directory):
    """Return the simulation's exit status, and the path of coverage.py's JSON report."""
    settings = pathlib.Path(directory, "coveragerc")
    sources = ",".join(f"kiel/{package}" for package in PACKAGES)
    settings.write_text(
        f"[run]\nbranch = True\nconcurrency = multiprocessing\ndata_file = {directory}/data\nsource = {sources}\n"
    )

    def run(command, *arguments, **options):
        line = [sys.executable, "-m", "coverage", command, f"--rcfile={settings}", *arguments]
        return subprocess.run(line, cwd=ROOT, env=dict(os.environ, PYTHONHASHSEED=HASH_SEED), **options).returncode

    report = pathlib.Path(directory, "report.json")
    status = run("run", "-m", "tests.simulation", *seed_arguments)
    run("combine", "--quiet", check=True)
    run("json", "--quiet", "-o", report, check=True)
    return status, report


def never_entered(files):
    """Yield each file's path, and the names of its functions that have statements of which none ran."""
    for path, found in files.items():
        functions = found["functions"].items()
        names = [name for name, each in functions if name and each["missing_lines"] and not each["executed_lines"]]
        if names:
            yield path, names


def format_report(files, lists_files=False):
    """`files` is that key of coverage.py's JSON report."""
    lines = ["Functions that were never entered:"]
    lines += [f"  {path}: {', '.join(names)}" for path, names in never_entered(files)]
    lines.append("Branches taken:")
    summaries = collections.defaultdict(list)
    for path, found in files.items():
        summaries[path if lists_files else os.path.dirname(path).replace("\\", "/")].append(found["summary"])
    summaries["total"] = [found["summary"] for found in files.values()]
    for name, each in summaries.items():
        taken = sum(summary["covered_branches"] for summary in each)
        total = sum(summary["num_branches"] for summary in each)
        if total:
            lines.append(f"  {taken / total:6.1%} {taken:5} of {total:4} {name}")
    return "\n".join(lines)


def main():
    arguments, seed_arguments = parse_arguments()
    with tempfile.TemporaryDirectory() as directory:
        status, report = measure(seed_arguments or ["quick"], directory)
        text = report.read_text()
    if arguments.json:
        pathlib.Path(arguments.json).write_text(text)
    print(format_report(json.loads(text)["files"], arguments.files))
    return status


if __name__ == "__main__":
    sys.exit(main())
