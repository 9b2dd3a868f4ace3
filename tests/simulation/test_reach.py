"""The report of the simulation's branch coverage."""

import subprocess
import sys

import pytest

from tests.simulation.command import ROOT
from tests.simulation.reach import format_report


def file_report(taken, total, **executed_lines):
    functions = {name: dict(executed_lines=lines, missing_lines=[9]) for name, lines in executed_lines.items()}
    return dict(functions=functions, summary=dict(covered_branches=taken, num_branches=total))


def test_report_has_functions_that_were_never_entered_and_branches_per_package():
    files = {"kiel/a/x.py": file_report(1, 4, used=[1], unused=[]), "kiel/a/y.py": file_report(2, 2)}
    files["kiel/b/z.py"] = file_report(0, 4)
    assert format_report(files).splitlines() == [
        "Functions that were never entered:",
        "  kiel/a/x.py: unused",
        "Branches taken:",
        "   50.0%     3 of    6 kiel/a",
        "    0.0%     0 of    4 kiel/b",
        "   30.0%     3 of   10 total",
    ]


@pytest.mark.release
def test_command_measures_the_seeds_of_worker_processes():
    command = [sys.executable, "-m", "tests.simulation.reach", "1..20", "--workload", "produce", "--jobs", "2"]
    lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    (producing,) = (line for line in lines if line.endswith(" kiel/producing"))
    assert float(producing.partition("%")[0]) > 20
    assert any(line.startswith("  kiel/share/fetcher.py: ") for line in lines)
