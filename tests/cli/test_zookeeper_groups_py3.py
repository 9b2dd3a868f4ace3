"""``kiel groups`` and ``kiel doctor`` with ZooKeeper groups: unowned partitions, credentials and ACLs."""

import asyncio
import contextlib
import json
import uuid

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

import kiel
from tests.support.secrets import PASSWORD, WRONG_PASSWORD, found_in
from tests.support.zookeeper import LONG_SESSION_MS, ZooKeeperServer


@contextlib.contextmanager
def session(hosts, **options):
    client = KazooClient(hosts, timeout=LONG_SESSION_MS / 1000, **options)
    client.start(60)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def add_group(client, root, topics=("orders",)):
    """Create the documented znodes of a group whose only member owns orders[1]."""
    partitions = ["orders:0", "orders:1", "orders:2", "returns:0"]
    client.create(root + "/partitions", json.dumps(partitions).encode(), makepath=True)
    client.create(root + "/members/m", json.dumps({"id": "1", "topics": topics}).encode(), makepath=True)
    client.create(root + "/owners/orders/1", b"m", makepath=True)


@pytest.mark.parametrize(
    "topics, unowned, text",
    [
        (["orders"], {"orders": [0, 2]}, "orders:0,2"),
        (None, {"orders": [0, 2], "returns": [0]}, "orders:0,2 returns:0"),
        ([], {"orders": [0, 2], "returns": [0]}, "orders:0,2 returns:0"),  # after max_poll_interval_ms
    ],
)
def test_describe_shows_subscribed_partitions_without_an_owner(
    kiel_cluster, kiel_zookeeper, kiel_cli, topics, unowned, text
):
    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/kiel/groups/billing", topics)
    command = ["groups", "describe", "billing", "--zookeeper", kiel_zookeeper.hosts[0]]
    status, out, _ = kiel_cli(kiel_cluster, *command)
    rows = [" ".join(line.split()) for line in out.splitlines()[1:]]
    assert (status, rows) == (0, ["billing Stable m - orders:1", "billing Stable (no owner) - " + text])
    assert json.loads(kiel_cli(kiel_cluster, *command, "--json")[1])["billing"]["unowned"] == unowned


def test_describe_shows_no_unowned_partitions_for_a_healthy_group(kiel_cluster, kiel_zookeeper, kiel_cli):
    kiel_cluster.create_topic("orders", 2)
    (hosts,) = kiel_zookeeper.hosts

    async def describe():
        async with kiel.GroupedConsumer(
            kiel_cluster.brokers, "billing", hosts, zk_session_timeout_ms=LONG_SESSION_MS
        ) as member:
            await member.wait_until_ready()
            command = ["groups", "describe", "billing", "--zookeeper", hosts]
            return await asyncio.get_running_loop().run_in_executor(None, kiel_cli, kiel_cluster, *command)

    status, out, _ = asyncio.run(describe())
    assert status == 0 and "orders:0,1" in out and "no owner" not in out


def test_describe_reports_a_malformed_partition_list(kiel_cluster, kiel_zookeeper, kiel_cli):
    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/kiel/groups/billing")
        client.set("/kiel/groups/billing/partitions", b"[7]")
    status, _, err = kiel_cli(kiel_cluster, "groups", "describe", "billing", "--zookeeper", kiel_zookeeper.hosts[0])
    assert status == 1 and "/kiel/groups/billing is malformed" in err


@pytest.fixture
def secured(zookeeper):
    """The hosts of a real ZooKeeper with the groups audit and billing. Only the user of that name may read each."""
    chroot = "/cli-" + uuid.uuid4().hex
    with session(zookeeper.address) as client:
        client.ensure_path(chroot + "/kiel/groups")
    for user in "audit", "billing":
        acl = make_digest_acl(user, PASSWORD, all=True)
        with session(zookeeper.address, auth_data=[("digest", f"{user}:{PASSWORD}")], default_acl=[acl]) as client:
            add_group(client, f"{chroot}/kiel/groups/{user}")
    return zookeeper.address + chroot


@pytest.mark.slow
@pytest.mark.parametrize(
    "section, stored, variable, is_allowed",
    [
        ("DEFAULT", None, None, False),
        ("DEFAULT", WRONG_PASSWORD, None, False),
        ("DEFAULT", PASSWORD, None, True),
        ("DEFAULT", WRONG_PASSWORD, PASSWORD, True),
        ("production", PASSWORD, WRONG_PASSWORD, True),
    ],
    ids=["none", "wrong", "config file", "variable overrides DEFAULT", "section overrides variable"],
)
def test_credentials_come_from_the_config_file_or_the_environment(
    kiel_cluster, kiel_cli, secured, ini, monkeypatch, section, stored, variable, is_allowed
):
    ini.write(f"[{section}]\nzookeeper = {secured}\n" + (f"zookeeper-auth = billing:{stored}\n" if stored else ""))
    if variable:
        monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", "billing:" + variable)
    flags = [] if section == "DEFAULT" else ["--cluster", section]
    for command, expected in ("groups describe billing", "orders:1"), ("doctor", "deny access to these groups: audit"):
        status, out, err = kiel_cli(kiel_cluster, *command.split(), *flags)
        if is_allowed:
            assert status == 0 and expected in out
        else:
            assert status == 1 and "is denied; check KIEL_ZOOKEEPER_AUTH" in out + err
        assert found_in(out, err) == []


@pytest.mark.slow
def test_acl_of_one_group_does_not_hide_the_others(kiel_cluster, kiel_cli, secured, monkeypatch):
    kiel_cluster.create_topic("orders", 3)
    monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", "billing:" + PASSWORD)
    status, out, _ = kiel_cli(kiel_cluster, "groups", "list", "--json", "--zookeeper", secured)
    assert status == 0
    assert {name: each["state"] for name, each in json.loads(out).items()} == {"audit": "Unknown", "billing": "Stable"}
    for command in "lag", "describe audit billing":
        status, out, err = kiel_cli(kiel_cluster, "groups", *command.split(), "--json", "--zookeeper", secured)
        assert (status, list(json.loads(out))) == (1, ["billing"])
        assert "groups/audit/" in err
    status, _, err = kiel_cli(
        kiel_cluster, *"groups reset audit --topic orders --to 0 --yes --zookeeper".split(), secured
    )
    assert status == 1 and "is denied" in err


class EnforcingServer(ZooKeeperServer):
    def _settings(self):
        return {**super()._settings(), "enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}


@pytest.mark.kafka
@pytest.mark.release
def test_doctor_asks_for_credentials_if_the_server_requires_them(kiel_cluster, kiel_cli, monkeypatch):
    with EnforcingServer() as server:
        status, out, _ = kiel_cli(kiel_cluster, "doctor", "--zookeeper", server.address)
        assert status == 1 and "check KIEL_ZOOKEEPER_AUTH" in out
        monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", "billing:" + PASSWORD)
        assert kiel_cli(kiel_cluster, "doctor", "--zookeeper", server.address)[0] == 0
