"""``kiel replay`` keeps the order of a key whose dead letter exceeds the retry topic's size limit."""

import os

import pytest

from tests.support import commands
from tests.support.replays import take_replays

pytestmark = pytest.mark.slow

DEAD = "dlq.shop.baskets"
RETRY = "retry.shop.baskets.0s"
LARGE = os.urandom(5000).hex()


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("baskets", 1)
    kiel_cluster.create_topic(DEAD, 1)
    kiel_cluster.create_topic(RETRY, 1, configs={"max.message.bytes": 2000})
    take_replays(kiel_cluster.brokers, "shop", RETRY)
    for offset, (key, value) in enumerate([("a", "first"), ("a", LARGE), ("a", "last"), ("b", "other")]):
        origin = {"topic": "baskets", "partition": "0", "offset": str(offset), "group": "shop"}
        headers = {"__dlq.errors." + name: text for name, text in origin.items()}
        kiel_cluster.produce(DEAD, value, key=key, headers=headers)
    return kiel_cluster


def replay(home, cluster):
    status, out, err = commands.run(home, commands.command_line(cluster, "replay", DEAD))
    return status, out.decode(), err


def test_replay_raises_the_size_limit(cluster, tmp_path):
    assert replay(tmp_path, cluster)[:2] == (0, "%s: 4 records replayed to %s\n" % (DEAD, RETRY))
    assert cluster.values(RETRY) == ["first", LARGE, "last", "other"]


def test_replay_omits_only_the_key_if_the_size_limit_cannot_be_raised(cluster, tmp_path):
    cluster.push_errors("incremental_alter_configs", ["TOPIC_AUTHORIZATION_FAILED"] * 10)
    status, out, err = replay(tmp_path, cluster)
    assert status == 1 and "2 records replayed" in out
    assert "2 records were not replayed" in err and "baskets[0] at offset 1" in err
    assert "raise the topic's max.message.bytes" in err
    assert cluster.values(RETRY) == ["first", "other"]

    cluster.clear_errors("incremental_alter_configs")
    assert replay(tmp_path, cluster)[0] == 0
    assert cluster.values(RETRY) == ["first", "other", LARGE, "last"]
