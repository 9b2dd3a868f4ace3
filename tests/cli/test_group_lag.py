"""Which groups ``kiel groups lag`` shows, and what it says about the others."""

import json

import pytest

from tests.support.group_znodes import add_group, session


@pytest.fixture
def groups(kiel_cluster, kiel_cli):
    """A cluster on which billing has committed orders, and refunds has committed returns."""
    for group, topic in ("billing", "orders"), ("refunds", "returns"):
        kiel_cluster.create_topic(topic, 3)
        assert kiel_cli(kiel_cluster, "groups", "reset", group, "--offsets", topic + ":0=0", "--yes")[0] == 0
    return kiel_cluster


def test_topic_selects_the_groups_that_consume_it(groups, kiel_zookeeper, kiel_cli):
    def shown(arguments):
        status, out, err = kiel_cli(groups, "groups", "lag", "--json", *arguments.split())
        assert (status, err) == (0, "")
        return {group: list(topics) for group, topics in json.loads(out).items()}

    assert shown("--topic orders") == {"billing": ["orders"]}
    assert shown("--topic orders --topic returns") == {"billing": ["orders"], "refunds": ["returns"]}
    assert shown("refunds --topic orders") == {"refunds": ["orders"]}
    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/kiel/groups/uncommitted")
    zookeeper = " --zookeeper " + kiel_zookeeper.hosts[0]
    assert shown("--topic orders" + zookeeper) == {"billing": ["orders"], "uncommitted": ["orders"]}
    assert shown("--topic returns" + zookeeper) == {"refunds": ["returns"]}


def test_failed_check_for_offsets_in_zookeeper_only_warns(groups, kiel_cli):
    # Without this API, the cluster looks like one in ZooKeeper mode.
    groups.set_api_versions("share_fetch", None, None)
    status, _, err = kiel_cli(groups, *"groups reset billing --topic typo --to 0 --yes".split())
    assert status == 1 and "warning: cannot check where group billing commits" in err
    assert "kiel groups: typo: UNKNOWN_TOPIC" in err
