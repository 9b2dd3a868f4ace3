"""``kiel groups copy-offsets`` after a migration. tests/kafka/test_copy_offsets.py uses real servers."""

import asyncio
import io
import json
import signal

import pytest

import kiel
from kiel.clients.admin import offset_copier, offset_znodes
from tests.support import commands
from tests.support.group_znodes import add_group, add_offsets, session
from tests.support.waiting import block_until

pytestmark = pytest.mark.slow


class Shell:
    """The group billing has registered in ZooKeeper, and each of the three partitions of orders has 9 records."""

    def __init__(self, cluster, zookeeper, client, kiel_cli):
        self.cluster = cluster
        self.client = client
        (self.hosts,) = zookeeper.hosts
        self._kiel_cli = kiel_cli
        cluster.create_topic("orders", 3)
        for partition in range(3):
            cluster.produce_many("orders", range(9), partition=partition)
        client.ensure_path("/kiel/groups/billing")

    def __call__(self, line):
        return self._kiel_cli(self.cluster, "groups", "copy-offsets", "--zookeeper", self.hosts, *line.split())

    def store(self, *offsets, group="billing", chroot=""):
        add_offsets(self.client, group, {"orders": dict(enumerate(offsets))}, chroot)

    def commit(self, *offsets, group="billing"):
        self._administer(lambda admin: admin.set_offsets(group, {"orders": dict(enumerate(offsets))}))

    def committed(self, **options):
        return self._administer(lambda admin: admin.committed("billing", **options)).get("orders", {})

    def undo(self, err):
        (command,) = commands.printed_commands(err)
        assert self._kiel_cli(self.cluster, *command, "--yes")[0] == 0

    def _administer(self, call):
        async def main():
            async with kiel.Admin(self.cluster.brokers) as admin:
                return await call(admin)

        return asyncio.run(main())


class Terminal(io.StringIO):
    """Calls `meanwhile` before it answers the prompt."""

    def __init__(self, answer, meanwhile=lambda: None):
        super().__init__(answer)
        self._meanwhile = meanwhile

    def isatty(self):
        return True

    def readline(self):
        self._meanwhile()
        return super().readline()


@pytest.fixture
def shell(kiel_cluster, kiel_zookeeper, kiel_cli):
    with session(kiel_zookeeper.hosts) as client:
        yield Shell(kiel_cluster, kiel_zookeeper, client, kiel_cli)


def test_copy_changes_only_different_offsets_and_can_be_undone(shell, monkeypatch):
    monkeypatch.setattr(offset_copier, "PARTITIONS_PER_COMMIT", 1)
    monkeypatch.setattr(offset_znodes, "READS_IN_FLIGHT", 2)
    shell.store(4, 5, 6)
    shell.commit((4, "progress"), (2, "older"))
    before = shell.committed(metadata=True)
    status, out, err = shell("billing --yes")
    assert status == 0 and "warning" not in err and "Copied 2 offset(s) of group billing from ZooKeeper to Kafka" in err
    assert [line.split()[1:] for line in out.splitlines()[1:]] == [["0", "4", "4"], ["1", "2", "5"], ["2", "-", "6"]]
    assert shell.committed() == {0: 4, 1: 5, 2: 6} and shell.committed(metadata=True)[0] == (4, "progress")
    status, out, again = shell("billing --json")
    assert (status, json.loads(out)) == (0, {"orders": {"0": 4, "1": 5, "2": 6}}) and "Nothing to copy" in again
    shell.undo(err)
    assert shell.committed(metadata=True) == before


def test_nothing_is_copied_without_confirmation(shell, monkeypatch):
    shell.store(4, 5, 6)
    status, _, err = shell("billing")
    assert status == 1 and "pass --yes" in err
    status, out, err = shell("billing --dry-run --yes")
    assert (status, len(out.splitlines())) == (0, 4) and "would copy 3" in err
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    status, _, err = shell("billing")
    assert status == 1 and err.startswith("orders[0]: none -> 4\n") and "nothing was changed" in err
    assert shell.committed() == {}


@pytest.mark.parametrize(
    "meanwhile, text",
    [
        (lambda client: add_group(client, "/kiel/groups/billing"), "1 active member(s)"),
        (lambda client: client.create("/consumers/billing/ids/old-1", makepath=True), "such as old-1"),
        (lambda client: client.set("/consumers/billing/offsets/orders/0", b"7"), "have changed meanwhile"),
    ],
    ids=["GroupedConsumer", "old Java consumer", "commit"],
)
def test_member_that_starts_during_the_prompt_prevents_the_copy(shell, monkeypatch, meanwhile, text):
    shell.store(4, 5, 6)
    monkeypatch.setattr("sys.stdin", Terminal("y\n", lambda: meanwhile(shell.client)))
    status, _, err = shell("billing")
    assert (status, shell.committed()) == (1, {}) and text in err and "To undo" not in err


def test_offsets_move_backwards_only_on_request(shell):
    shell.store(4, 5, 6)
    shell.commit(3, 8)
    status, _, err = shell("billing --yes")
    assert (status, shell.committed()) == (1, {0: 3, 1: 8})
    assert "orders[1]" in err and "up to 3 record(s), pass --allow-rewind" in err
    assert (shell("billing --yes --allow-rewind")[0], shell.committed()) == (0, {0: 4, 1: 5, 2: 6})


def test_omitted_and_out_of_range_offsets_are_named(shell, monkeypatch):
    monkeypatch.setattr("kiel.clients.admin.request_router.UNKNOWN_SECONDS", 0)
    shell.commit(None, 2)
    add_offsets(shell.client, "billing", {"orders": {0: 50, 2: -1, 3: 1}, "deleted": {0: b"junk"}})
    status, _, err = shell("billing --yes")
    assert (status, shell.committed()) == (0, {0: 50, 1: 2})
    for text in (
        "topics that no longer exist, or that ACLs hide: deleted",
        "partitions that no longer exist: orders:3",
        "no offset in ZooKeeper for orders:1; keeping those in Kafka",
        'no offset in ZooKeeper for orders:2; members with auto_offset_reset="latest" can skip',
        "out of range in topic orders, partition 0",
    ):
        assert text in err


def test_malformed_znode_is_named_and_nothing_is_written(shell):
    shell.store(4)
    for name, data in [("x", b"1"), ("01", b"1")] + [("1", each) for each in (b"", b"-2", b"\xff", b"5\n", b"9" * 19)]:
        path = "/consumers/billing/offsets/orders/" + name
        shell.client.create(path, data)
        status, _, err = shell("billing --yes")
        assert status == 1 and f"the znode {path} is malformed" in err, data
        shell.client.delete(path)
    assert shell.committed() == {}


def test_listing_shows_whether_each_group_is_copied(shell, monkeypatch):
    monkeypatch.setattr("kiel.clients.admin.request_router.UNKNOWN_SECONDS", 0)
    for group, committed in {"behind": (1, 1), "half": (4,), "moved": (4, 8), "new": ()}.items():
        shell.store(4, 5, group=group)
        shell.commit(*committed, group=group)
    shell.store(b"junk", group="broken")
    add_offsets(shell.client, "obsolete", {"deleted": {0: 1}})
    shell.client.ensure_path("/consumers/never-committed/ids")
    status, out, err = shell("")
    assert status == 1 and "/consumers/broken/offsets/orders/0 is malformed" in err
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "GROUP COPIED PARTITIONS TOPICS",
        "behind no 2 orders",
        "half partly 2 orders",
        "moved yes 2 orders",
        "new no 2 orders",
        "obsolete - 0 -",
    ]


def test_offsets_come_from_the_brokers_zookeeper_and_members_from_the_consumers(shell):
    shell.store(4, 5, 6, chroot="/kafka")
    status, _, err = shell("billing --yes")
    assert status == 1 and "has no znode /consumers. Set --zookeeper-connect" in err
    line = f"billing --yes --zookeeper-connect {shell.hosts}/kafka"
    add_group(shell.client, "/kiel/groups/billing")
    assert "1 active member(s)" in shell(line)[2]
    status, _, err = shell(f"billing --dry-run --zookeeper {shell.hosts}/kafka")
    assert status == 0 and "if --zookeeper is wrong, members may be running" in err
    shell.client.delete("/kiel/groups/billing/members/m")
    assert (shell(line)[0], shell.committed()) == (0, {0: 4, 1: 5, 2: 6})


@pytest.mark.parametrize(
    "data, text", [(b'{"id": "other"}', "belongs to Kafka cluster other"), (b"7", "no cluster id")]
)
def test_zookeeper_of_another_cluster_is_refused(shell, data, text):
    shell.store(4)
    shell.client.create("/cluster/id", data, makepath=True)
    for line in "", "billing --yes":
        status, out, err = shell(line)
        assert (status, out) == (1, "") and text in err


def test_mistakes_get_a_remedy(shell, refusing_address):
    shell.store(4)
    expected = {
        "biling --yes": "has no offsets in ZooKeeper; `kiel groups copy-offsets` lists",
        "a/b --yes": "must be a valid ZooKeeper node name",
        "--yes": "name the GROUP",
        "billing --yes --to-zookeeper": "the brokers use KRaft",
        "billing --yes --zookeeper=": "set --zookeeper to the consumers' hosts",
        "billing --yes --zookeeper-connect 127.0.0.1:x": "--zookeeper-connect must be",
        f"billing --yes --zookeeper-connect {refusing_address}": "connection refused; check --zookeeper-connect and",
        f"billing --yes --zookeeper {refusing_address}": "connection refused; check --zookeeper and",
        f"billing --yes --zookeeper {refusing_address} --zookeeper-connect {shell.hosts}": "check --zookeeper and",
    }
    for line, text in expected.items():
        status, out, err = shell(line)
        assert (status, out) == (1, "") and text in err, line
    assert shell.committed() == {}


def test_ctrl_c_during_the_commit_prints_the_undo_and_a_second_run_finishes(shell, tmp_path):
    shell.store(4, 5, 6)
    shell.cluster.track_requests()
    shell.cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 1000)
    argv = commands.command_line(
        shell.cluster, "groups", "copy-offsets", "billing", "--yes", "--zookeeper", shell.hosts
    )
    with commands.start(tmp_path, argv) as command:
        block_until(lambda: shell.cluster.requests("offset_commit"))
        command.send_signal(signal.SIGINT)
        err = command.communicate(timeout=60)[1].decode()
    assert command.returncode == 130 and err.startswith("To undo") and "Traceback" not in err
    assert "the copy did not finish; run this command again" in err
    shell.cluster.clear_errors("offset_commit")
    assert (shell("billing --yes")[0], shell.committed()) == (0, {0: 4, 1: 5, 2: 6})


def test_rejected_commit_warns_that_the_copy_did_not_finish(shell, monkeypatch):
    monkeypatch.setattr(offset_copier, "PARTITIONS_PER_COMMIT", 1)
    shell.store(4, 5, 6)
    shell.cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"])
    status, _, err = shell("billing --yes")
    assert (status, shell.committed()) == (1, {}) and "the copy did not finish" in err
    status, _, err = shell("billing --yes")
    assert (status, shell.committed()) == (0, {0: 4, 1: 5, 2: 6}) and "did not finish" not in err
