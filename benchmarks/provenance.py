"""Describes the run that measured a figure."""

import os
import platform
import subprocess
import sys
from typing import Any

# The contents of a results file; see report.load().
Saved = dict[str, Any]
# The date, versions and hardware of a run; see report.machine().
Machine = dict[str, Any]

CPU_INFO = "/proc/cpuinfo"
REQUIRED_PYTHON = (3, 15)


def cpu_model() -> str:
    """Include the family and model numbers on x86 Linux, because a virtual machine often hides the full name."""
    if sys.platform == "darwin":
        return subprocess.check_output(["sysctl", "-n", "machdep.cpu.brand_string"], text=True).strip()
    fields = {}
    if os.path.exists(CPU_INFO):
        with open(CPU_INFO) as source:
            for line in source:
                name, _, value = line.partition(":")
                fields[name.strip()] = value.strip()
    if "cpu family" in fields:
        return "%(model name)s, family %(cpu family)s, model %(model)s" % fields
    return fields.get("model name") or platform.machine()


def about(machine: Machine) -> str:
    return "kiel %s, %s" % (machine["kiel"], environment(machine))


def _python(version: str) -> str:
    """The manual names only the versions that kiel supports."""
    if tuple(map(int, version.split(".")[:2])) < REQUIRED_PYTHON:
        return "an earlier Python than kiel requires, named in ``benchmarks/results.json``"
    return "Python " + version


def environment(machine: Machine) -> str:
    others = ", ".join("%s %s" % item for item in machine["others"].items())
    text = "%(records)s record codec; {}; {} ({}); Kafka %(kafka)s; %(cores)d cores ({})"
    build = machine.get("build", "build not recorded")
    return (text % machine).format(
        others, _python(machine["python"]), build, machine.get("cpu", "CPU model not recorded")
    )


def machine_of(saved: Saved, name: str) -> Machine:
    """Return the machine that measured a scenario or suite."""
    machine: Machine = saved["earlier"].get(name, saved["machine"])
    return machine


def caption(saved: Saved, name: str) -> str:
    """In the latest run's environment, name only kiel, and the CPU and the packages if they have changed."""
    own = machine_of(saved, name)
    latest = saved["machine"]
    if any(own.get(key) != latest.get(key) for key in ("python", "build", "records", "kafka", "cores")):
        return "Measured on %s with %s." % (own["date"], about(own))
    changed = ["%s %s" % item for item in own["others"].items() if item not in latest["others"].items()]
    if own.get("cpu") != latest.get("cpu"):
        changed.append("on " + own.get("cpu", "an unrecorded CPU model"))
    return "Measured on %s with %s." % (own["date"], ", ".join(["kiel " + own["kiel"], *changed]))
