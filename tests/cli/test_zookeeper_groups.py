"""Commands and ZooKeeper groups: refusals, hints, unowned partitions, credentials and ACLs."""

import asyncio
import json
import socket
import uuid

import pytest
from kazoo.security import make_digest_acl

import kiel
from tests.support.commands import produce_raw_records
from tests.support.group_znodes import add_group, session
from tests.support.secrets import PASSWORD, WRONG_PASSWORD, found_in
from tests.support.zookeeper import LONG_SESSION_MS, ZooKeeperServer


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


@pytest.mark.parametrize("version", [0, 4], ids=["before Kafka 2.6", "with states"])
def test_list_shows_the_kind_of_the_running_members(kiel_cluster, kiel_zookeeper, version):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.set_api_versions("list_groups", 0, version)

    async def list_groups(client):
        async with kiel.Admin(kiel_cluster.brokers, kiel_zookeeper.hosts) as admin:
            async with kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["orders"]) as member:
                await member.wait_until_ready()
                # Members of both kinds are running, and only this call can show those in ZooKeeper.
                assert await admin.list_groups() == {"billing": ("billing", "Stable", "zookeeper")}
                client.delete("/kiel/groups/billing/members/m")
                assert await admin.list_groups("Stable") == {"billing": ("billing", "Stable", "classic")}
            assert await admin.list_groups() == {"billing": ("billing", "Empty", "zookeeper")}
            kiel_cluster.push_errors("describe_groups", ["GROUP_AUTHORIZATION_FAILED"])
            assert await admin.list_groups() == {"billing": ("billing", "Empty", "zookeeper")}

    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/kiel/groups/billing")
        asyncio.run(list_groups(client))


def test_describe_reports_a_malformed_partition_list(kiel_cluster, kiel_zookeeper, kiel_cli):
    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/kiel/groups/billing")
        client.set("/kiel/groups/billing/partitions", b"[7]")
    status, _, err = kiel_cli(kiel_cluster, "groups", "describe", "billing", "--zookeeper", kiel_zookeeper.hosts[0])
    assert status == 1 and "/kiel/groups/billing is malformed" in err


@pytest.fixture
def orders(kiel_cluster, kiel_cli):
    """A cluster with two orders, of which the group billing has committed the first."""
    kiel_cluster.create_topic("orders", 1)
    produce_raw_records(kiel_cluster, "orders", [{"message": b"1"}, {"message": b"2"}])
    assert kiel_cli(kiel_cluster, *"groups reset billing --offsets orders:0=1 --yes".split())[0] == 0
    return kiel_cluster


def test_commands_refuse_a_group_until_its_members_have_left(orders, kiel_zookeeper, kiel_cli, ini):
    ini.write("[DEFAULT]\nzookeeper = %s\n" % kiel_zookeeper.hosts[0])
    refusals = {
        "consume orders -e --group billing": "1 active GroupedConsumer member(s) in ZooKeeper",
        "groups reset billing --to end --yes": "1 active member",
        "groups reset billing --offsets orders:0=2 --yes": "1 active member",
        "groups delete-offsets billing orders --yes": "1 active member",
        "groups delete billing --yes": "1 active member",
        "groups remove-members billing --yes": "stop them instead",
    }
    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/kiel/groups/billing")
        for command, text in refusals.items():
            status, out, err = kiel_cli(orders, *command.split())
            assert (status, out) == (1, "") and text in err, command
        for other in "audit", "billing/":
            assert kiel_cli(orders, *"consume orders -e --from beginning --group".split(), other) == (0, "1\n2\n", "")
        client.delete("/kiel/groups/billing/members/m")
    assert kiel_cli(orders, *"consume orders -e --group billing".split()) == (0, "2\n", "")


@pytest.mark.parametrize(
    "fault", ["refused", "malformed hosts", "malformed auth", pytest.param("silent", marks=pytest.mark.slow)]
)
def test_consume_warns_and_joins_a_new_group_if_zookeeper_cannot_be_read(
    orders, kiel_cli, ini, monkeypatch, refusing_address, fault
):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = {"malformed hosts": "127.0.0.1:x", "silent": "%s:%d" % silent.getsockname()}
        ini.write(f"[DEFAULT]\nzookeeper = {hosts.get(fault, refusing_address)}\n")
        if fault == "malformed auth":
            monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", PASSWORD)
        assert kiel_cli(orders, "consume", "orders", "-e") == (0, "1\n2\n", "")
        status, out, err = kiel_cli(orders, *"consume orders -e --group billing".split())
    assert (status, out) == (0, "2\n")
    assert "warning: cannot check group billing" in err and found_in(err) == []


def test_consume_refuses_an_active_group_although_servers_are_down(orders, kiel_zookeeper, kiel_cli, refusing_address):
    with session(kiel_zookeeper.hosts) as client:
        add_group(client, "/apps/kiel/groups/billing")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = ",".join(["%s:%d" % silent.getsockname(), refusing_address] + kiel_zookeeper.hosts)
        status, _, err = kiel_cli(orders, *"consume orders -e --group billing --zookeeper".split(), hosts + "/apps")
    assert status == 1 and "1 active GroupedConsumer member" in err


def test_empty_and_unknown_groups_get_a_hint_without_zookeeper(orders, kiel_zookeeper, kiel_cli):
    statuses = {"list": 0, "describe billing": 0, "describe a b": 1, "lag a": 1, "lag a --topic orders": 1}
    for action, expected in statuses.items():
        command = ["groups", *action.split(), "--json"]
        status, out, err = kiel_cli(orders, *command)
        assert (status, err.count("pass --zookeeper")) == (expected, 1), action
        status, same_out, err = kiel_cli(orders, *command, "--zookeeper", kiel_zookeeper.hosts[0])
        assert (status, same_out) == (expected, out) and "--zookeeper" not in err, action


@pytest.mark.parametrize("command", ["doctor", "groups describe billing"])
def test_commands_warn_about_a_chroot_after_each_server(orders, kiel_zookeeper, kiel_cli, command):
    hosts = "{0}/kafka,{0}/kafka".format(kiel_zookeeper.hosts[0])
    status, _, err = kiel_cli(orders, *command.split(), "--zookeeper", hosts)
    assert (status, err.count("warning: --zookeeper has a comma in its chroot")) == (0, 1)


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


@pytest.mark.slow
def test_consume_checks_the_group_with_the_credentials(orders, kiel_cli, secured, monkeypatch):
    command = [*"consume orders -e --group billing --zookeeper".split(), secured]
    status, _, err = kiel_cli(orders, *command)
    assert status == 0 and "is denied; check KIEL_ZOOKEEPER_AUTH" in err
    monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", "billing:" + PASSWORD)
    status, _, err = kiel_cli(orders, *command)
    assert status == 1 and "1 active GroupedConsumer member" in err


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
