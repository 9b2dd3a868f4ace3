"""``kiel groups pause`` and ``resume``, and how the other commands treat a paused group."""

import json
import signal
import uuid

import pytest
from kazoo.security import READ_ACL_UNSAFE, make_digest_acl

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
        assert status == 1 and "is denied; check KIEL_ZOOKEEPER_AUTH" in err
        monkeypatch.setenv("KIEL_ZOOKEEPER_AUTH", "operator:" + PASSWORD)
        assert run("pause")[0] == 0
        assert client.get_acls(chroot + ROOT + "/paused")[0] == acl
        assert run("resume")[0] == 0
        acl[1] = make_digest_acl("operator", PASSWORD, read=True, write=True, create=True, delete=True)
        client.set_acls(chroot + ROOT, acl)
        status, _, err = run("pause")
        assert status == 1 and "requires the ADMIN permission" in err
        assert not client.exists(chroot + ROOT + "/paused")
