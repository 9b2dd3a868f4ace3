"""A group's ACL protects its own znodes, and does not lock out other groups."""

import pytest
from kazoo.exceptions import NoAuthError
from kazoo.security import CREATOR_ALL_ACL, make_acl, make_digest_acl

from tests.support.loop import on_loop
from tests.support.waiting import failure
from tests.zookeeper.test_allocator import T0, joined, plain_client, stop, taken_by
from tests.zookeeper.zookeeper_leader import leads

pytestmark = pytest.mark.slow


def credentials(user):
    return {"auth_data": [("digest", user + ":secret")], "default_acl": [make_digest_acl(user, "secret", all=True)]}


@on_loop()
def test_groups_with_different_credentials_share_an_ensemble(zookeeper, group):
    hosts = "%s/of-%s" % (zookeeper.address, group)
    for user in "billing", "shipping":
        options = credentials(user)
        member = yield joined(hosts, user, zk_options=options)
        assert (yield taken_by(member, T0)) == {T0}
        yield leads(member)
        with plain_client(hosts, **options) as client:
            for path in "", "/members", "/members/a", "/partitions", "/assignment", "/owners", "/owners/t/0":
                assert client.get_acls("/kiel/groups/" + user + path)[0] == options["default_acl"]
        yield stop(member)
    with plain_client(hosts) as anonymous:
        assert sorted(anonymous.get_children("/kiel/groups")) == ["billing", "shipping"]
        with pytest.raises(NoAuthError):
            anonymous.delete("/kiel/groups/billing")


@on_loop()
def test_existing_parents_keep_their_acl(zookeeper, group):
    chroot = "/of-" + group
    hosts = zookeeper.address + chroot
    options = credentials("billing")
    with plain_client(zookeeper.address, **options) as client:
        client.ensure_path(chroot + "/kiel/groups")
        billing = yield joined(hosts, "billing", zk_options=options)
        for path in "", "/kiel", "/kiel/groups":
            assert client.get_acls(chroot + path)[0] == options["default_acl"]
        error = yield failure(joined(hosts, "shipping", zk_options=credentials("shipping")))
        assert "READ and CREATE permissions on /kiel/groups" in str(error)
        client.set_acls(chroot + "/kiel/groups", [make_acl("world", "anyone", read=True, create=True)])
    shipping = yield joined(hosts, "shipping", zk_options=credentials("shipping"))
    yield stop(billing, shipping)


@on_loop()
def test_creator_acl_without_credentials_names_the_missing_option(zookeeper, group):
    error = yield failure(joined(zookeeper.address, group, zk_options={"default_acl": CREATOR_ALL_ACL}))
    assert "CREATOR_ALL_ACL needs auth_data" in str(error)
