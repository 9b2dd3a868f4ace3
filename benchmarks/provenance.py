"""Describes the run that measured a figure."""

from typing import Any, Dict

# The contents of a results file; see report.load().
Saved = Dict[str, Any]
# The date, versions and hardware of a run; see report.machine().
Machine = Dict[str, Any]


def about(machine: Machine) -> str:
    return "kiel %s, %s" % (machine["kiel"], environment(machine))


def environment(machine: Machine) -> str:
    others = ", ".join("%s %s" % item for item in machine["others"].items())
    text = "%(records)s record codec; {}; Python %(python)s ({}); Kafka %(kafka)s; %(cores)d cores"
    return (text % machine).format(others, machine.get("build", "build not recorded"))


def machine_of(saved: Saved, name: str) -> Machine:
    """Return the machine that measured a scenario or suite."""
    machine: Machine = saved["earlier"].get(name, saved["machine"])
    return machine


def caption(saved: Saved, name: str) -> str:
    """In the latest run's environment, name only kiel and the packages whose version has changed."""
    own = machine_of(saved, name)
    latest = saved["machine"]
    if dict(own, date=latest["date"], kiel=latest["kiel"], others=latest["others"]) != latest:
        return "Measured on %s with %s." % (own["date"], about(own))
    changed = ["%s %s" % item for item in own["others"].items() if item not in latest["others"].items()]
    return "Measured on %s with %s." % (own["date"], ", ".join(["kiel " + own["kiel"], *changed]))
