"""Repeated warnings are logged once per interval and counted."""

import logging

from kiel.consuming.rate_limited_warnings import INTERVAL_SECONDS, RateLimitedWarnings


def test_suppressed_warnings_are_counted_per_topic(logbook):
    now = [0]
    warnings = RateLimitedWarnings(logging.getLogger("kiel.consuming"), lambda: now[0])
    assert [warnings.warn(topic, "invalid in %s", topic) for topic in "aaab"] == [True, False, False, True]
    now[0] += INTERVAL_SECONDS
    warnings.warn("a", "invalid in %s", "a")
    first, other, summary = logbook.expect("invalid in")
    assert (first, other) == ("invalid in a", "invalid in b") and "2 similar" in summary
