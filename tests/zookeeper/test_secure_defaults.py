"""Credentials and TLS in zk_options protect a group without further options."""

import logging

import pytest
from kazoo.exceptions import NoAuthError
from kazoo.protocol.serialization import SASL
from kazoo.security import OPEN_ACL_UNSAFE
from tornado import gen

import kiel
from kiel.testing import EmbeddedZooKeeper
from kiel.zookeeper.bridge import KazooLogParser
from kiel.zookeeper.group_inspector import GroupInspector
from tests.support import certificates
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure, until
from tests.zookeeper.test_allocator import T0, joined, plain_client, shared, stop, taken_by

CREDENTIALS = {"auth_data": [("digest", "billing:" + PASSWORD)]}


@pytest.fixture
def embedded_zookeeper():
    with EmbeddedZooKeeper() as zookeeper:
        yield zookeeper


@pytest.mark.real_time
@on_loop()
def test_no_log_level_shows_a_password(embedded_zookeeper, group, caplog):
    caplog.set_level(1, "kazoo.client")
    yield stop((yield joined(embedded_zookeeper.hosts, group, zk_options=CREDENTIALS)))
    assert "Sending request(xid=-4): Auth" in caplog.text
    assert PASSWORD not in caplog.text
    assert "passwd" not in caplog.text


def test_sasl_request_is_logged_without_its_content(caplog):
    caplog.set_level(logging.DEBUG, "kazoo.client")
    parser = KazooLogParser(logging.getLogger("kazoo.client"), {})
    parser.log(logging.DEBUG, "Sending request(xid=%s): %s", 1, SASL(PASSWORD.encode("ascii")))
    assert [record.getMessage() for record in caplog.records] == ["Sending request(xid=1): SASL"]


@pytest.mark.slow
@on_loop()
def test_only_the_credentials_can_change_new_znodes(zookeeper, group):
    hosts = "%s/of-%s" % (zookeeper.address, group)
    member = yield joined(hosts, "billing", zk_options=CREDENTIALS)
    assert (yield taken_by(member, T0)) == {T0}
    with plain_client(hosts) as anonymous:
        for path in "/members/a", "/owners/t/0", "/partitions":
            with pytest.raises(NoAuthError):
                anonymous.set("/kiel/groups/billing" + path, b"")
            with pytest.raises(NoAuthError):
                anonymous.delete("/kiel/groups/billing" + path)
    inspector = GroupInspector(hosts, None, 30000)
    assert (yield inspector.groups()) == ["billing"]
    yield inspector.stop()
    yield stop(member)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["open", "protected"])
@on_loop()
def test_member_that_creates_open_znodes_shares_the_group(zookeeper, group, first):
    """kiel 0.19 created open znodes, whatever its credentials."""
    hosts = "%s/of-%s" % (zookeeper.address, group)
    options = {"open": dict(CREDENTIALS, default_acl=OPEN_ACL_UNSAFE), "protected": CREDENTIALS}
    members = [(yield joined(hosts, group, first, zk_options=options.pop(first)))]
    name, others = options.popitem()
    members.append((yield joined(hosts, group, name, zk_options=others)))
    yield until(lambda: shared(*members))
    yield stop(*members)


@gen.coroutine
def join_through_tls(embedded_zookeeper, tmpdir, certified_host, timeout_ms=30000, **options):
    """Join and leave a group through a TLS server whose certificate names `certified_host`."""
    authority = certificates.Authority(str(tmpdir))
    relay = Relay(int(embedded_zookeeper.hosts[0].rpartition(":")[2]))
    relay.ssl_options = certificates.server_context(authority.issue("zookeeper", [certified_host]))
    zk_options = dict(options, use_ssl=True, ca=authority.path)
    try:
        allocator = kiel.PartitionAllocator("127.0.0.1:%d" % relay.port, "g", "a", zk_options=zk_options)
        yield allocator.start({"t": [0]}, timeout_ms)
        yield allocator.stop()
    finally:
        relay.close()


@pytest.mark.real_time
@on_loop()
def test_tls_accepts_the_certificate_of_the_host(embedded_zookeeper, tmpdir):
    yield join_through_tls(embedded_zookeeper, tmpdir, "127.0.0.1")


@pytest.mark.slow
@pytest.mark.real_time
@on_loop()
def test_tls_refuses_the_certificate_of_another_host(embedded_zookeeper, tmpdir, logbook):
    error = yield failure(join_through_tls(embedded_zookeeper, tmpdir, "other.example", timeout_ms=3000))
    assert isinstance(error, kiel.ZooKeeperError)
    assert "certificate is not valid for '127.0.0.1'" in str(error)
    logbook.allow("SSL Error")
    logbook.allow("cannot connect to ZooKeeper")


@pytest.mark.real_time
@on_loop()
def test_check_hostname_false_accepts_another_host(embedded_zookeeper, tmpdir):
    yield join_through_tls(embedded_zookeeper, tmpdir, "other.example", check_hostname=False)
