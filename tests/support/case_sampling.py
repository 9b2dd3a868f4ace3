"""Selects the sample of ``make test``."""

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
# A simulated crash abandons a process's coroutines and clients, which Python warns about.
SIMULATED = ("tests/simulation/", "tests/programs/")
WARNINGS_AS_ERRORS = pytest.mark.filterwarnings(
    "error",
    # Hypothesis looks for references in objects that conftest.py hides from the garbage collector.
    "ignore:It looks like `register_random`",
    # Some tests fork on purpose, and pytest's workers have threads.
    "ignore:This process .* is multi-threaded:DeprecationWarning",
)


def is_quick(item: pytest.Function) -> bool:
    return not any(marker.name in ("slow", "release", "soak") for marker in item.iter_markers())


def mark_sample(items: list[pytest.Function]) -> None:
    """Mark the first case of each file's first quick tests, except property tests, as ``sample``.

    Those that need neither real nor simulated servers run as under ``-W error``.
    """
    sampled = collections.defaultdict(set)
    for item in filter(is_quick, items):
        path, _, test = item.nodeid.split("[")[0].partition("::")
        if path in UNSAMPLED_FILES:
            continue
        is_property_test = getattr(item.obj, "is_hypothesis_test", False)
        if path.startswith("tests/kafka/"):
            # These cost less than starting their broker again in make test-slow.
            item.add_marker(pytest.mark.sample)
        elif not is_property_test and test not in sampled[path] and len(sampled[path]) < TESTS_PER_FILE:
            sampled[path].add(test)
            item.add_marker(pytest.mark.sample)
            if not path.startswith(SIMULATED) and not item.get_closest_marker("kafka"):
                item.add_marker(WARNINGS_AS_ERRORS, append=False)
