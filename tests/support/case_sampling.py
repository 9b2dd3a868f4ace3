"""Selects subsets of the tests: the sample of ``make test``, and ``--one-case``."""

import collections

import pytest

TESTS_PER_FILE = 5
# These files take seconds, and mainly test log lines or test tools. make test-slow runs them.
UNSAMPLED_FILES = (
    "tests/simulation/test_delay_warnings.py",
    "tests/simulation/test_runner.py",
    "tests/simulation/test_traces.py",
    "tests/testing/test_remote.py",
)


def is_quick(item: pytest.Function) -> bool:
    return not any(marker.name in ("slow", "release", "soak") for marker in item.iter_markers())


def mark_sample(items: list[pytest.Function], tests_per_file: int) -> None:
    """Mark the first case of each file's first quick tests, except property tests, as ``sample``."""
    sampled = collections.defaultdict(set)
    for item in filter(is_quick, items):
        path, _, test = item.nodeid.split("[")[0].partition("::")
        if path in UNSAMPLED_FILES:
            continue
        is_property_test = getattr(item.obj, "is_hypothesis_test", False)
        if path.startswith("tests/kafka/"):
            # These cost less than starting their broker again in make test-slow.
            item.add_marker(pytest.mark.sample)
        elif not is_property_test and test not in sampled[path] and len(sampled[path]) < tests_per_file:
            sampled[path].add(test)
            item.add_marker(pytest.mark.sample)


class OneCasePerTest:
    """Selects the case at `index`, modulo the test's number of cases."""

    def __init__(self, index):
        self._index = index

    # Running after -m and -k ensures that the selected case is one that they allow.
    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        tests = collections.defaultdict(list)
        for item in items:
            tests[item.nodeid.split("[")[0]].append(item)
        selected = {cases[self._index % len(cases)] for cases in tests.values()}
        config.hook.pytest_deselected(items=[item for item in items if item not in selected])
        items[:] = [item for item in items if item in selected]
