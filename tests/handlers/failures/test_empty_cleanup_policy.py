"""A topic without "delete" in its cleanup.policy keeps its records forever, and so do its dead letters."""

import pytest

from kiel.clients.admin.configs import Config
from kiel.handlers.failures.failure_topic_admin import DEAD_LETTER_MS, config_candidates


@pytest.mark.parametrize(
    "policy, expected",
    [("", -1), ("compact", -1), ("delete", DEAD_LETTER_MS), ("compact,delete", DEAD_LETTER_MS), (None, DEAD_LETTER_MS)],
)
def test_dead_letter_retention_follows_the_cleanup_policy(policy, expected):
    values = {"cleanup.policy": policy, "retention.ms": "1000"}
    source = {name: Config(value, "topic", False, False) for name, value in values.items()}
    assert config_candidates(source, None)[0]["retention.ms"] == expected
