"""Marks the sample of ``make test``, which tests/sample.txt lists."""

import pathlib

import pytest

TESTS = pathlib.Path(__file__).parents[1]
SAMPLE = [line for line in (TESTS / "sample.txt").read_text().splitlines() if line and not line.startswith("#")]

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
    """Mark the quick tests of the listed files as ``sample``. Those without a real server run as under ``-W error``."""
    prefixes = tuple("tests/" + path for path in SAMPLE)
    for item in filter(is_quick, items):
        if item.nodeid.startswith(prefixes):
            item.add_marker(pytest.mark.sample)
            if not item.get_closest_marker("kafka"):
                item.add_marker(WARNINGS_AS_ERRORS, append=False)
