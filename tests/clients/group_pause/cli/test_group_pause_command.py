"""``kiel groups pause`` and ``resume``, and how the other commands treat a paused group."""

import asyncio
import contextlib
import json
import signal
import threading
import uuid

import pytest
from kazoo.security import READ_ACL_UNSAFE, make_digest_acl

import kiel
from tests.support import commands
from tests.support.group_znodes import add_group, session
from tests.support.secrets import PASSWORD
from tests.support.waiting import block_until

ROOT = "/kiel/groups/billing"


@pytest.fixture
def znodes(kiel_zookeeper):
    with session(kiel_zookeeper.hosts) as client:
        client.ensure_path(ROOT)
        yield client


@pytest.fixture
def groups(kiel_cluster, kiel_zookeeper, kiel_cli, znodes):
    """Runs ``kiel groups``. The stopped group billing has committed one of two orders."""
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.produce_many("orders", [1, 2])

    def run(line):
        return kiel_cli(kiel_cluster, "groups", *line.split(), "--zookeeper", kiel_zookeeper.hosts[0])

    assert run("reset billing --offsets orders:0=1 --yes")[0] == 0
    return run


def test_paused_group_is_shown_and_can_be_reset_but_not_deleted(groups):
    status, out, err = groups("pause billing")
    assert (status, out) == (0, "billing: paused\n") and "kiel groups resume billing" in err
    for command, text in ("list", "Paused"), ("describe billing", "Paused"), ("lag", "(paused)"):
        assert text in groups(command)[1], command
    assert groups("reset billing --to 0 --yes")[0] == 0
    lag = json.loads(groups("lag billing --json")[1])["billing"]["orders"]["0"]
    assert (lag["committed"], lag["is_paused"]) == (0, True)
    status, _, err = groups("delete billing --yes")
    assert status == 1 and "billing is paused" in err
    assert groups("resume billing") == (0, "billing: resumed\n", "")
    assert groups("resume billing") == (0, "", "warning: group billing was not paused\n")
    assert "paused" not in groups("lag")[1]


def test_paused_group_without_offsets_has_a_row(groups, znodes):
    znodes.ensure_path("/kiel/groups/audit")
    assert groups("pause audit")[0] == 0
    for command in "lag audit", "lag":
        status, out, err = groups(command)
        (row,) = [line.split() for line in out.splitlines() if line.startswith("audit")]
        assert (status, row[-1], err) == (0, "(paused)", ""), command


@pytest.mark.parametrize("action", ["pause", "resume"])
@pytest.mark.parametrize("name", ["biling", "billing/members"])
def test_unknown_group_is_an_error_and_creates_no_znode(groups, znodes, action, name):
    status, _, err = groups(f"{action} {name}")
    assert status == 1 and f"has no znode /kiel/groups/{name}. Check the group id, and the chroot" in err
    assert (znodes.get_children("/kiel/groups"), znodes.get_children(ROOT)) == (["billing"], [])


def test_pause_requires_zookeeper(kiel_cluster, kiel_cli):
    status, _, err = kiel_cli(kiel_cluster, "groups", "pause", "billing")
    assert status == 1 and "--zookeeper" in err and "ManagedConsumer" in err


@pytest.mark.slow
def test_interrupted_pause_stays_and_says_so(kiel_cluster, kiel_zookeeper, groups, znodes, tmp_path):
    add_group(znodes, ROOT)
    line = commands.command_line(kiel_cluster, "groups")
    line[4:4] = ["pause", "billing", "--zookeeper", kiel_zookeeper.hosts[0]]
    with commands.start(tmp_path, line) as command:
        block_until(lambda: znodes.exists(ROOT + "/paused"))
        command.send_signal(signal.SIGINT)
        _, err = command.communicate()
    assert command.returncode == 130 and b"may be paused" in err and b"kiel groups resume billing" in err
    znodes.create(ROOT + "/owners/orders/0", b"m")
    assert "(pausing) m" in groups("lag billing --topic orders")[1]


@pytest.mark.release
def test_pause_needs_credentials_and_gets_the_acl_of_the_group(kiel_cluster, kiel_cli, zookeeper, monkeypatch):
    chroot = "/pause-" + uuid.uuid4().hex
    acl = [make_digest_acl(user, PASSWORD, all=True) for user in ("app", "operator")] + READ_ACL_UNSAFE
    with session(zookeeper.address, auth_data=[("digest", "app:" + PASSWORD)], default_acl=acl) as client:
        client.ensure_path(chroot + ROOT)

        def run(action):
            return kiel_cli(kiel_cluster, "groups", action, "billing", "--zookeeper", zookeeper.address + chroot)

        status, _, err = run("pause")
        assert status == 1 and "has not paused" in err and "check KIEL_ZOOKEEPER_AUTH" in err
        monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", "operator:" + PASSWORD)
        assert run("pause")[0] == 0
        assert client.get_acls(chroot + ROOT + "/paused")[0] == acl
        assert run("resume")[0] == 0
        acl[1] = make_digest_acl("operator", PASSWORD, read=True, write=True, create=True, delete=True)
        client.set_acls(chroot + ROOT, acl)
        status, _, err = run("pause")
        assert status == 1 and "requires the ADMIN permission" in err
        assert not client.exists(chroot + ROOT + "/paused")


# -- groups that Kafka coordinates


@pytest.fixture
def managed(kiel_cluster, kiel_cli):
    """Runs ``kiel groups``. A ManagedConsumer has committed the only order for the group billing."""
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.produce("orders", 1)
    assert kiel_cli(kiel_cluster, "consume", "orders", "--group", "billing", "--from", "earliest", "-e")[0] == 0
    return lambda line: kiel_cli(kiel_cluster, "groups", *line.split())


@contextlib.contextmanager
def running_member(cluster):
    """A member that is stable, on an event loop in another thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    async def start():
        member = kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], autocommit=False)
        await member.connect()
        await member.wait_until_ready()
        return member

    async def close(member):
        await member.close()

    try:
        member = asyncio.run_coroutine_threadsafe(start(), loop).result()
        try:
            yield member
        finally:
            asyncio.run_coroutine_threadsafe(close(member), loop).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_paused_managed_group_is_shown_and_can_be_reset_but_not_deleted(managed):
    assert managed("pause billing")[:2] == (0, "billing: paused\n")
    for command, text in ("list", "Paused"), ("describe billing", "Paused"), ("lag", "(paused)"):
        status, out, err = managed(command)
        assert (status, err) == (0, "") and text in out and "kiel-pause" not in out, command
    assert managed("reset billing --to 0 --yes")[0] == 0
    status, _, err = managed("delete billing --yes")
    assert status == 1 and "billing is paused" in err
    assert managed("resume billing") == (0, "billing: resumed\n", "")
    assert "paused" not in managed("lag")[1] and "Empty" in managed("list")[1]
    assert managed("delete billing --yes")[0] == 0


@pytest.mark.parametrize("has_expired", [False, True])
def test_paused_managed_group_without_offsets_has_its_rows(kiel_cluster, managed, has_expired):
    kiel_cluster.create_topic("other", 1)
    assert managed("pause billing")[0] == 0
    # Kafka deletes an empty group without offsets at its next retention check.
    state = kiel_cluster._store.state
    state.groups["billing"].offsets.clear()
    if has_expired:
        del state.groups["billing"]
    for command in "lag billing", "lag", "lag billing --topic orders", "lag --topic orders --topic other":
        status, out, err = managed(command)
        (row,) = [line.split() for line in out.splitlines()[1:]]
        assert (status, row[:3], row[-1], err) == (0, ["billing", "orders", "0"], "(paused)", ""), command
    assert json.loads(managed("lag --json")[1])["billing"]["orders"]["0"]["is_paused"]
    assert "Paused" in managed("list")[1] and "Paused" in managed("describe billing")[1]
    assert managed("resume billing")[0] == 0
    assert ("billing" in managed("list")[1]) != has_expired and "billing" not in managed("lag")[1]


def test_lag_shows_a_pause_that_was_only_stored(kiel_cluster, managed, logbook):
    with running_member(kiel_cluster):
        assert managed("reset billing.kiel-pause --offsets orders:0=1:kiel-pause=paused --yes")[0] == 0
        _, out, err = managed("lag billing")
        assert "(pausing)" in out and "pause of group billing is incomplete" in err
        assert managed("pause billing")[0] == 0
        _, out, err = managed("lag billing")
        assert "(paused)" in out and err == ""
    logbook.allow("group billing is paused")


def test_lag_of_several_groups_shows_which_is_paused(kiel_cluster, kiel_cli, managed):
    assert kiel_cli(kiel_cluster, "consume", "orders", "--group", "audit", "--from", "earliest", "-e")[0] == 0
    assert managed("pause billing")[0] == 0
    lags = json.loads(managed("lag --json")[1])
    assert {name: each["orders"]["0"]["is_paused"] for name, each in lags.items()} == {"audit": False, "billing": True}


def test_lag_names_the_topics_that_it_may_not_describe(kiel_cluster, managed, logbook):
    # Kafka would omit the topic's offsets.
    assert managed("delete-offsets billing orders --yes")[0] == 0
    with running_member(kiel_cluster):
        kiel_cluster.topic_error("orders", "TOPIC_AUTHORIZATION_FAILED")
        status, _, err = managed("lag billing")
        kiel_cluster.topic_error("orders", 0)
    assert status == 0 and "the lag of orders is missing" in err
    logbook.allow("orders")


def test_lag_explains_a_group_without_rows(managed):
    assert managed("delete-offsets billing orders --yes")[0] == 0
    status, _, err = managed("lag billing")
    assert status == 0 and "no lag is shown for group billing" in err and "Describe" in err
