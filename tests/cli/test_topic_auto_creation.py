"""No command creates a mistyped topic, although a broker before Kafka 0.11 creates any that a request names."""

import re

import pytest

from kiel.cli.commands.records import offset_bounds
from kiel.testing import EmbeddedCluster

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize(
    "line",
    [
        "produce typo",
        "consume typo",
        "consume typo --partition 0 --from -5",
        "consume typo --group billing --workers-stopped",
        "copy typo orders",
        "copy typo orders --partition 0",
        "copy orders typo",
        "replay typo --partition 0",
        "topics describe typo",
    ],
)
def test_mistyped_topic_is_reported_and_not_created(line, kiel_cli, monkeypatch):
    monkeypatch.setattr(offset_bounds, "UNKNOWN_TOPIC_MS", 100)
    with EmbeddedCluster(configs={"auto.create.topics.enable": True}) as cluster:
        cluster.create_topic("orders")
        cluster.set_api_versions("metadata", 0, 2)
        status, _, err = kiel_cli(cluster, *line.split(), data=b"one\n")
        assert status == 1 and re.search("typo(: UNKNOWN_TOPIC_OR_PARTITION| does not exist)", err)
        assert kiel_cli(cluster, "topics", "list")[1].split() == ["orders"]
