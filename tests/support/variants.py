"""Marks the variants that ``make test-slow`` leaves to ``make test-release``, so that CI stays within its time.

A variant repeats a test that CI runs, with other parameters. These tests are variants:

- A test on one of FURTHER_BROKERS, if it also runs on another version.
- The tests that tests/variants.txt lists.
- The further combinations of a test with several sets of parameters. CI runs each value of each set at least once.
- Every second case of a test with one set of up to MAX_REPEATS parameters, if it is slow or in WHOLE_CLIENTS.

``make check`` ignores the marker, and so runs every quick test.
"""

import collections
import pathlib
import re
import zlib

import pytest

_LIST = pathlib.Path(__file__).parents[1] / "variants.txt"
PATTERNS = [line for line in _LIST.read_text().splitlines() if line and not line.startswith("#")]
_LISTED = re.compile("|".join("tests/" + re.escape(each).replace(r"\*", ".*") for each in PATTERNS))

# CI runs Kafka 0.9 and 4.4. It starts one of these versions only for a test that has no other.
FURTHER_BROKERS = {"0.8.2.2", "0.10.2.2", "2.8.2"}
# CI also checks the oldest supported version against the manual's table of features.
OLDEST_BROKER = re.compile(r"tests/kafka/test_versions\.py::.*0\.8\.2\.2")
# CI runs every case of these. The folders' tests take milliseconds, and the files select their own cases for CI.
COMPLETE = """
    cluster/ compression/ connection/ consuming/ producing/ properties/ protocol/ runtime/ sasl/ schemas/ serde/
    docs/test_guarantees.py docs/test_service_failures.py kafka/test_versions.py programs/
""".split()
# The tests of these folders run whole clients, and most repeat for each kind of client, handler or setting.
WHOLE_CLIENTS = "blocking/ cli/ clients/ coordination/ handlers/ kafka/ shutdown/ simulation/".split()
WHOLE_CLIENTS += ["zookeeper/simulated/"]
# A longer list of parameters is usually a table of errors or inputs, each with its own outcome.
MAX_REPEATS = 8

type Choices = list[tuple[int, str]]


def _choices(item: pytest.Function) -> Choices:
    """Return (position, id) for each ``parametrize`` marker and parametrized fixture of the test."""
    # pytest's public attributes do not say which arguments come from the same marker.
    return list(enumerate(item.callspec._idlist)) if hasattr(item, "callspec") else []


def _is_below(item: pytest.Function, paths: list[str]) -> bool:
    return item.nodeid.removeprefix("tests/").startswith(tuple(paths))


def _uses_further_broker(item: pytest.Function) -> bool:
    if not item.get_closest_marker("kafka") or OLDEST_BROKER.match(item.nodeid):
        return False
    return any(name in FURTHER_BROKERS for _, name in _choices(item))


def covering[Case](cases: dict[Case, Choices]) -> list[Case]:
    """Return a few cases that contain every choice, each about equally often."""
    uses: collections.Counter[tuple[int, str]] = collections.Counter()

    def gain(case: Case) -> tuple[int, int]:
        counts = [uses[choice] for choice in cases[case]]
        return counts.count(0), -sum(counts)

    chosen = []
    while remaining := [case for case in cases if gain(case)[0]]:
        chosen.append(max(remaining, key=gain))
        uses.update(cases[chosen[-1]])
    return chosen


def _cases_for_ci(cases: list[pytest.Function]) -> list[pytest.Function]:
    """Select among the cases of one test function."""
    cases = [item for item in cases if not _uses_further_broker(item)] or cases
    cases = [item for item in cases if not _LISTED.match(item.nodeid)]
    if len(cases) < 2 or _is_below(cases[0], COMPLETE):
        return cases
    if len(_choices(cases[0])) > 1:
        return covering({item: _choices(item) for item in cases})
    is_expensive = _is_below(cases[0], WHOLE_CLIENTS) or all(item.get_closest_marker("slow") for item in cases)
    if is_expensive and len(cases) <= MAX_REPEATS:
        # Half of the tests start with their second case, so that CI does not always omit the same value.
        first = zlib.crc32(cases[0].originalname.encode()) % 2
        return cases[first::2]
    return cases


def mark_variants(items: list[pytest.Function]) -> None:
    """Mark the variants among the tests that have no ``sample``, ``release`` or ``soak`` marker."""
    functions = collections.defaultdict(list)
    for item in items:
        if not any(marker.name in ("sample", "release", "soak") for marker in item.iter_markers()):
            functions[item.parent, item.originalname].append(item)
    for cases in functions.values():
        for item in set(cases).difference(_cases_for_ci(cases)):
            item.add_marker(pytest.mark.variant)
