"""One interrupted call: its clients and cluster, and the checks for leaked resources."""

import asyncio
import contextlib
import os
import stat
import threading
import uuid

import kiel
import kiel.web
from kiel.testing import apis
from tests.cancellation.interruptions import CANCELLATIONS
from tests.support.batches import batch, batch_of
from tests.support.transaction_helpers import scripted_cluster
from tests.support.waiting import until

CLOSE = "close"
INTERRUPTED = object()

# The topic "in" holds VALUES; "out" starts empty.
VALUES = [0, 1, 2, 3]
# Shorter than kiel's default timeouts, so that a call which ends only by timing out fails the test.
HANG_SECONDS = 20

CLIENT = dict(retry_backoff_ms=1, retry_backoff_max_ms=20, reconnect_backoff_ms=1)
CONSUMER = dict(CLIENT, auto_offset_reset="earliest", max_wait_time=20)


def check_none_remain(find, what):
    """Fail unless find() returns nothing within HANG_SECONDS."""
    return until(find, HANG_SECONDS, accept=lambda found: not found, interval=0.001, describe=lambda: what + " remain")


def open_sockets():
    found = set()
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):  # closed since the listing
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                found.add(descriptor)
    return found


def close(client):
    return client.stop() if isinstance(client, kiel.PartitionAllocator) else client.close()


class CancellationTrial:
    """Interrupts a call of the class named `kind` by `method`, after `iterations` of the event loop.

    `servers` holds the fixtures that the scenario requires. ``finished_first`` is true if the call finished before the
    interruption.
    """

    def __init__(self, kind, method, iterations, servers):
        self.kind = kind
        self.method = method
        self.iterations = iterations
        self.servers = servers
        self.cluster = scripted_cluster()
        self.group = "cancel-" + uuid.uuid4().hex
        self.chroot = "/cancellation/" + self.group
        self.cluster.topics = {name: {0: 1} for name in ("in", "out", "dlq.%s.in" % self.group)}
        self.cluster.append("in", 0, batch([b"%d" % value for value in VALUES]))
        if kind == "Table":
            self.cluster.topics["table"] = {0: 1}
            self.cluster.append("table", 0, batch_of([(1000, b"key", b"0", None)]))
        if kind == "ShareConsumer":
            self.cluster.features["share.version"] = 1
            self.cluster.group_configs[self.group] = {"share.auto.offset.reset": "earliest"}
            share_apis = [api for api in apis.VERSIONS if "share" in api or api.endswith("_configs")]
            self.cluster.brokers[0].versions.update((api, apis.VERSIONS[api]) for api in share_apis)
        self.clients = []
        self.finished_first = True
        self.has_closed = False

    def new(self, kind=None, **options):
        """Return an unconnected client, which is closed after the scenario unless it is removed from ``clients``."""
        brokers = self.servers["kafka"].bootstrap if "kafka" in self.servers else self.cluster.addresses
        zk_hosts = self.servers["zookeeper"].address + self.chroot if "zookeeper" in self.servers else None
        factory, arguments, defaults = {
            "Producer": (kiel.Producer, [brokers], CLIENT),
            "TransactionalProducer": (kiel.Producer, [brokers], dict(CLIENT, transactional_id=self.group)),
            "SingleConsumer": (kiel.SingleConsumer, [brokers], CONSUMER),
            "ManagedConsumer": (kiel.ManagedConsumer, [brokers, self.group, ["in"]], CONSUMER),
            "GroupedConsumer": (kiel.GroupedConsumer, [brokers, self.group, zk_hosts], dict(CONSUMER, topics=["in"])),
            "ShareConsumer": (kiel.ShareConsumer, [brokers, self.group, ["in"]], dict(CLIENT, max_wait_time=20)),
            "PartitionAllocator": (kiel.PartitionAllocator, [zk_hosts, self.group, "member"], {}),
            "Admin": (kiel.Admin, [brokers, zk_hosts], {}),
            "Table": (kiel.Table, [brokers, "table"], dict(CLIENT, max_wait_time=20)),
            "TopicStream": (kiel.web.TopicStream, [brokers, "in"], CLIENT),
        }[kind or self.kind]
        self.clients.append(factory(*arguments, **dict(defaults, **options)))
        return self.clients[-1]

    async def connected(self, kind=None, **options):
        client = self.new(kind, **options)
        await client.connect()
        return client

    @property
    def committed(self):
        """The group's committed offset for the topic "in"."""
        return self.cluster.group(self.group).offsets.get(("in", 0), (0,))[0]

    async def interrupt(self, client, start):
        """Call start() and cancel it, or close `client`. Return what the caller received, or INTERRUPTED."""
        loop = asyncio.get_running_loop()
        received = []
        closing = []

        def arm(cancel):
            def fire():
                if received or caller.done():
                    return
                self.finished_first = False
                if self.method == CLOSE:
                    self.has_closed = True
                    closing.append(asyncio.ensure_future(close(client)))
                else:
                    cancel()

            if self.iterations:
                loop.after_iterations(self.iterations, fire)
            else:
                fire()

        method = CANCELLATIONS["cancel" if self.method == CLOSE else self.method]
        caller = asyncio.ensure_future(method(start, received, arm))
        await asyncio.wait([caller])
        loop.after_iterations(0, None)
        await asyncio.gather(*closing)
        expected = kiel.KielError if self.has_closed else (asyncio.CancelledError, asyncio.TimeoutError)
        try:
            caller.result()
        except expected:
            if self.finished_first:
                raise
        return received[0] if received else INTERRUPTED

    async def run(self, scenario):
        loop = asyncio.get_running_loop()
        sockets = open_sockets()
        threads = set(threading.enumerate())
        tasks = asyncio.all_tasks()

        def new_threads():
            # The loop's executor, which resolves host names, keeps its threads.
            started = set(threading.enumerate()) - threads
            remaining = [each for each in started if not each.name.startswith(("asyncio", "ThreadPoolExecutor"))]
            for thread in filter(threading.Thread.is_alive, remaining):
                thread.join(0.002)  # A thread needs real time to exit.
            return remaining

        with self.cluster:
            running = asyncio.ensure_future(self._run_and_close(scenario))
            await asyncio.wait([running], timeout=HANG_SECONDS)
            assert running.done(), "a call hangs: %r" % running
            running.result()
            await check_none_remain(loop.ready_callbacks, "callbacks")
            await check_none_remain(lambda: self.cluster.brokers[0].open_connections, "connections")
            assert not self.cluster.group(self.group).members, "a group member remains"
            assert self.cluster.transactional(self.group).state != "ongoing", "a transaction remains open"
        self.cluster.changed.notify_all()  # ends the broker's long polls
        await check_none_remain(lambda: asyncio.all_tasks() - tasks, "tasks")
        await check_none_remain(loop.ready_callbacks, "callbacks")
        await check_none_remain(loop.pending_timers, "timers")
        await check_none_remain(new_threads, "threads")
        await check_none_remain(lambda: open_sockets() - sockets, "sockets")
        if "zookeeper" in self.servers:
            kazoo = self.servers["kazoo"]
            path = "%s/kiel/groups/%s/members" % (self.chroot, self.group)
            assert not (kazoo.exists(path) and kazoo.get_children(path)), "a member remains in ZooKeeper"

    async def _run_and_close(self, scenario):
        try:
            await scenario(self)
        finally:
            for client in reversed(self.clients):
                await close(client)
