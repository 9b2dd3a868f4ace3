"""EmbeddedZooKeeper's API and invalid input. tests/simulation/test_zookeeper_contract.py tests its znode rules."""

import contextlib
import os
import socket
import struct
import sys
import threading

import pytest
from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

import kiel
from kiel.testing import EmbeddedZooKeeper
from tests.support import process
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

SECONDS = LONG_SESSION_MS / 1000.0

FORKING_PROGRAM = """
import os, threading
from kazoo.client import KazooClient
import kiel
from kiel.testing import EmbeddedZooKeeper

with EmbeddedZooKeeper() as zookeeper:
    client = KazooClient(zookeeper.hosts, timeout=3600)
    client.start(60)
    client.create("/members/parent", ephemeral=True, makepath=True)
    read_end, write_end = os.pipe()
    if os.fork() == 0:
        os.close(write_end)
        zookeeper.close()
        os.read(read_end, 1)
        try:
            zookeeper.expire_session("parent")
        except kiel.UsageError:
            os._exit(0)
        os._exit(1)
    expired = threading.Event()
    client.add_listener(lambda state: state == "LOST" and expired.set())
    zookeeper.expire_session("parent")
    assert expired.wait(60)
    os.close(write_end)
    assert os.wait()[1] == 0
    client.stop()
print("done")
"""


@contextlib.contextmanager
def connected(zookeeper, **options):
    client = KazooClient(zookeeper.hosts, timeout=SECONDS, **options)
    client.start(SECONDS)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def raw_connection(zookeeper):
    host, port = zookeeper.hosts[0].split(":")
    return contextlib.closing(socket.create_connection((host, int(port)), SECONDS))


@on_loop(timeout=100)
def test_expire_session_affects_only_the_named_member(kiel_cluster, kiel_zookeeper, logbook):
    kiel_cluster.create_topic("orders", partitions=2)
    members = [
        kiel.GroupedConsumer(
            kiel_cluster.brokers,
            "billing",
            kiel_zookeeper.hosts,
            topics=["orders"],
            zk_session_timeout_ms=LONG_SESSION_MS,
        )
        for _ in range(2)
    ]
    with connected(kiel_zookeeper) as client:

        def sessions(paths):
            stats = [client.exists("/kiel/groups/billing/" + path) for path in paths]
            return [stat and stat.ephemeralOwner for stat in stats]

        def member_sessions():
            return sessions("members/" + member.name for member in members)

        def is_balanced():
            owners = sessions(["owners/orders/0", "owners/orders/1"])
            return all(owners) and set(owners) == set(member_sessions())

        try:
            yield [member.connect() for member in members]
            yield until(is_balanced)
            expired, surviving = member_sessions()
            kiel_zookeeper.expire_session(members[0].name)
            assert expired not in member_sessions()
            yield until(is_balanced)
            assert member_sessions()[1] == surviving
        finally:
            yield [member.close() for member in members]
    logbook.allow("expired")


@pytest.mark.parametrize("member, message", [("nobody", "has a member named u?'nobody'"), (None, "member must be")])
def test_expire_session_rejects_an_unknown_member(kiel_zookeeper, member, message):
    with pytest.raises(kiel.ConfigurationError, match=message):
        kiel_zookeeper.expire_session(member)


def test_close_disconnects_clients_and_stops_the_thread():
    threads = set(threading.enumerate())
    zookeeper = EmbeddedZooKeeper()
    with raw_connection(zookeeper) as idle:
        # The server accepts connections in order, so it has accepted the idle one after this.
        with connected(zookeeper):
            pass
        zookeeper.close()
        assert idle.recv(1) == b""
    zookeeper.close()
    assert set(threading.enumerate()) <= threads
    with pytest.raises(kiel.UsageError, match="closed"):
        zookeeper.expire_session("member")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork()")
def test_forked_child_neither_stops_the_server_nor_hides_an_expiry():
    assert b"done" in process.run([sys.executable, "-c", FORKING_PROGRAM])


def test_credentials_and_acls_are_accepted(kiel_zookeeper):
    acl = make_digest_acl("billing", "x", all=True)
    with connected(kiel_zookeeper, auth_data=[("digest", "billing:x")], default_acl=[acl]) as client:
        client.create("/a/b", b"data", ephemeral=True, makepath=True)
        data, stat = client.get("/a/b")
        assert (data, stat.ephemeralOwner) == (b"data", client.client_id[0])


def test_session_of_another_server_has_expired(kiel_zookeeper):
    with EmbeddedZooKeeper() as earlier, connected(earlier) as client:
        stale = client.client_id
    with connected(kiel_zookeeper) as first, connected(kiel_zookeeper, client_id=stale) as second:
        assert stale[0] == first.client_id[0] != second.client_id[0]


def test_unsupported_operations_fail_and_keep_the_session(kiel_zookeeper, logbook):
    with connected(kiel_zookeeper) as client:
        client.create("/a", ephemeral=True)
        with pytest.raises(exceptions.UnimplementedError):
            client.create("/lock-", sequence=True)
        with pytest.raises(exceptions.UnimplementedError):
            client.sync("/")
        assert client.get_children("/") == ["a"]
    assert len(logbook.expect("supports only the operations that kiel uses")) == 2


@pytest.mark.parametrize(
    "data, message", [(struct.pack(">i", 2**20), "exceeds jute.maxbuffer"), (b"\0\0\0\2ab", "is incomplete")]
)
def test_invalid_request_closes_only_its_connection(kiel_zookeeper, logbook, data, message):
    with connected(kiel_zookeeper) as client, raw_connection(kiel_zookeeper) as invalid:
        invalid.sendall(data)
        assert invalid.recv(1) == b""
        assert client.get_children("/") == []
    logbook.expect(message)
