"""Findings as text."""
import re
from typing import TYPE_CHECKING

from kiel.cli.examination import APIS
from kiel.protocol.records import chosen

if TYPE_CHECKING:
    from typing import Any, Dict, List  # noqa: F401

COLUMNS = (
    ("resolve", "DNS"), ("connect", "TCP"), ("tls", "TLS"), ("handshake", "APIs"), ("sasl", "SASL"),
    ("metadata", "metadata"),
)  # fmt: skip
CELL = "%10s"

# What a broker says is printed, and mustn't do anything to the terminal.
_CONTROLS = re.compile(u"[\\x00-\\x1f\\x7f-\\x9f]")


def table(title, findings):
    """A line for each finding, with the time that each stage took."""
    reached = {stage["stage"] for finding in findings for stage in finding["stages"]}
    columns = [(stage, name) for stage, name in COLUMNS if stage in reached]
    width = max([len(title)] + [2 + len(_label(finding)) for finding in findings])
    lines = [title.ljust(width) + "".join(CELL % name for _, name in columns)]
    for finding in findings:
        times = {stage["stage"]: _time(stage) for stage in finding["stages"]}
        label = ("  " + _label(finding)).ljust(width)
        lines.append(label + "".join(CELL % times.get(stage, "") for stage, _ in columns) + _remarks(finding))
    return _text(lines + [""])


def conclusion(document):
    """What the brokers speak, what is wrong and what to do about it, and how many can be used."""
    brokers = document["brokers"]
    advertised = {finding["address"] for finding in brokers}
    findings = [finding for finding in document["bootstrap"] if finding["address"] not in advertised] + brokers
    failed = [finding for finding in findings if not finding["ok"]]
    parts = [sorted({_spoken(finding) for finding in findings if "kafka" in finding})]
    parts += [["%s: %s" % (_label(finding), finding["problem"]), "  " + finding["advice"]] for finding in failed]
    coordinator = document.get("coordinator", {})
    if coordinator:
        parts.append(_coordinator_lines(coordinator))
    if not failed and coordinator.get("ok") is False:
        parts.append(["All brokers are reachable, but consumer groups cannot work without a usable coordinator."])
    elif not failed:
        stopped = "Kafka does not advertise stopped brokers; see `kiel topics describe --under-replicated-partitions`."
        parts.append([stopped, "All brokers are usable."])
    elif len(failed) == len(findings):
        parts.append(["No broker is usable."])
    else:
        parts.append(["%d of %d addresses are unusable." % (len(failed), len(findings))])
    parts += [_zookeeper_lines(finding) for finding in document.get("zookeeper", ())]
    if chosen.hint is not None:
        parts.append(["Note: %s." % chosen.hint])
    return "\n".join(_text(part) for part in parts if part)


def _coordinator_lines(finding):
    # type: (Dict[str, Any]) -> List[str]
    if finding["ok"]:
        lines = ["A group coordinator is available (broker %(broker)d)." % finding]
        return lines + ["  " + finding["advice"]] if "advice" in finding else lines
    if "broker" in finding:
        return ["The group coordinator cannot store offsets: %s" % finding["problem"], "  " + finding["advice"]]
    outcome = "was not checked" if finding["ok"] is None else "lookup failed"
    return ["The group coordinator %s: %s" % (outcome, finding["problem"]), "  " + finding["advice"]]


def _zookeeper_lines(finding):
    # type: (Dict[str, Any]) -> List[str]
    if not finding["ok"]:
        return [finding["problem"], "  " + finding["advice"]]
    lines = ["ZooKeeper at %s is usable, with %d readable group(s)." % (finding["address"], len(finding["readable"]))]
    if finding["denied"]:
        lines.append("  ACLs deny access to these groups: %s" % ", ".join(finding["denied"]))
    return lines


def _label(finding):
    return finding["address"] if "broker" not in finding else "%(address)s (broker %(broker)d)" % finding


def _time(stage):
    if not stage["ok"]:
        return "FAILED"
    return "%.0f ms" % stage["ms"] if stage["ms"] >= 1 else "<1 ms"


def _remarks(finding):
    kinds = (("kafka", "Kafka %s"), ("tls", "%s"), ("certificate_until", "certificate expires %s"), ("rack", "rack %s"))
    return "".join("  " + text % finding[key] for key, text in kinds if finding.get(key))


def _spoken(finding):
    ranges = ["%s %d-%d" % tuple([name] + finding["apis"][name]) for name, _ in APIS if name in finding["apis"]]
    return "Kafka %s supports %s" % (finding["kafka"], ", ".join(ranges))


def _text(lines):
    return "".join(_CONTROLS.sub("?", line.rstrip()) + "\n" for line in lines)
