"""Creates the znodes of a ZooKeeper group without running a member."""

import contextlib
import json

from kazoo.client import KazooClient

from tests.support.zookeeper import LONG_SESSION_MS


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


def add_offsets(client, group, offsets, chroot=""):
    """Store {topic: {partition: offset, or a znode's bytes}} as a broker in ZooKeeper mode does."""
    for topic, each in offsets.items():
        parent = "%s/consumers/%s/offsets/%s" % (chroot, group, topic)
        client.ensure_path(parent)
        for partition, offset in each.items():
            client.create("%s/%s" % (parent, partition), offset if isinstance(offset, bytes) else str(offset).encode())
