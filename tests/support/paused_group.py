"""A ZooKeeper group on the embedded servers, for the tests that pause it."""

import contextlib

import kiel
from tests.support.clients import LONG_SESSION_MS
from tests.support.managing import App

OPTIONS = dict(max_wait_time=20, auto_commit_interval_ms=10, retry_backoff_ms=10)
ROOT = "/apps/kiel/groups/g"
PAUSED = "group g is paused; this member releases"


class ImpatientAdmin(kiel.Admin):
    """It reaches its deadline as soon as it has to wait, however slow the machine is."""

    async def _poll_again(self, deadline):
        return False


class Group:
    """The group g under a chroot, and the topic t with one partition, whose values equal their offsets."""

    def __init__(self, cluster, zookeeper, znodes):
        self.cluster = cluster
        self.hosts = zookeeper.hosts[0] + "/apps"
        self.znodes = znodes
        self.end = 0

    def produce(self, count):
        self.cluster.produce_many("t", range(self.end, self.end + count))
        self.end += count

    def admin(self, kind=kiel.Admin, **options):
        return kind(self.cluster.brokers, self.hosts, **options)

    def member(self, **options):
        options = dict(OPTIONS, topics=["t"], zk_session_timeout_ms=LONG_SESSION_MS) | options
        return kiel.GroupedConsumer(self.cluster.brokers, "g", self.hosts, **options)

    @contextlib.asynccontextmanager
    async def caught_up_app(self, **options):
        """Yield an application that has committed three records."""
        self.produce(3)
        consumer = self.member(**options)
        await consumer.connect()
        app = App(consumer, "t")
        await self.cluster.caught_up("g", "t")
        yield app
        await app.stop()

    def commit_count(self):
        return len(self.cluster.requests("offset_commit"))
