"""The simulated and the embedded ZooKeeper behave like a real one. Each test runs on all three, through a Bridge.

The embedded one cannot be restored from a backup, so those tests omit it.
"""

import asyncio
import contextlib
import functools
import uuid

import pytest
from kazoo import exceptions
from kazoo.client import KazooState

from tests.support.kafka import free_ports
from tests.support.relay import Relay
from tests.support.waiting import until
from tests.support.zookeeper import ZooKeeperServer
from tests.support.zookeeper_ensemble import Peer
from tests.support.zookeeper_rigs import LONG_SECONDS, TIMEOUT_SECONDS, Client, Rig, SimulatedRig

SHORT_SECONDS = 4


class SocketRig(Rig):
    """Connects the real kazoo client to a loopback port."""

    def __init__(self, port):
        super().__init__()
        self.loop = asyncio.new_event_loop()
        self.patches = contextlib.nullcontext()
        self._port = port
        self._relays = []

    def _create(self, session_seconds):
        relay = Relay(self._port)
        self._relays.append(relay)

        @contextlib.contextmanager
        def cut_off():
            relay.cut()
            try:
                yield
            finally:
                relay.mend()

        client = Client(f"127.0.0.1:{relay.port}", session_seconds)
        client.cut_off = cut_off
        client.reset = relay.hang_up
        return client

    async def close(self):
        await super().close()
        for relay in self._relays:
            await relay.close()


class EmbeddedRig(SocketRig):
    def __init__(self, server):
        super().__init__(int(server.hosts[0].rpartition(":")[2]))
        self._server = server

    async def stop_server(self):
        self._server._call(self._server._listener.state.stop)

    async def start_server(self):
        self._server._call(self._server._listener.state.start)


class RealRig(SocketRig):
    def __init__(self, server):
        super().__init__(server.port)
        self._server = server

    async def stop_server(self):
        await self.loop.run_in_executor(None, self._server.kill)

    async def start_server(self):
        await self.loop.run_in_executor(None, self._server.start)


class RestorableRig(RealRig):
    async def back_up(self):
        self._server.back_up()

    async def restore(self):
        await self.stop_server()
        self._server.restore()
        await self.start_server()


class SoleVoter(Peer):
    """An ensemble of one server. Unlike a standalone server, it has an election when it starts."""

    def __init__(self):
        super().__init__(1, {1: tuple(free_ports(2))})

    def _is_ready(self):
        return self.mode == "leader"

    def _settings(self):
        return dict(super()._settings(), standaloneEnabled="false")


class RestorableSimulatedRig(SimulatedRig):
    def __init__(self, has_election):
        super().__init__()
        self._has_election = has_election

    async def back_up(self):
        self._backup = self._server.back_up()

    async def restore(self):
        self._server.stop()
        self._server.restore(self._backup, self._has_election)
        self._server.start()


@pytest.fixture(params=["simulated", pytest.param("real", marks=[pytest.mark.kafka, pytest.mark.release])])
def restorable_rig(request, has_election):
    if request.param == "simulated":
        yield RestorableSimulatedRig(has_election)
        return
    with SoleVoter() if has_election else ZooKeeperServer() as server:
        yield RestorableRig(server)


@pytest.fixture(
    params=[
        "simulated",
        pytest.param("embedded", marks=pytest.mark.slow),
        pytest.param("real", marks=[pytest.mark.kafka, pytest.mark.slow]),
    ]
)
def rig(request):
    if request.param == "embedded":
        return EmbeddedRig(request.getfixturevalue("kiel_zookeeper"))
    if request.param == "real":
        return RealRig(request.getfixturevalue("zookeeper"))
    return SimulatedRig()


def on_each_server(test):
    async def run_and_close(rig):
        try:
            await asyncio.wait_for(test(rig), TIMEOUT_SECONDS)
        finally:
            await rig.close()

    @functools.wraps(test)
    def run(**fixtures):
        (rig,) = fixtures.values()
        with rig.patches, contextlib.closing(rig.loop):
            rig.loop.run_until_complete(run_and_close(rig))

    return run


async def error_of(future):
    with pytest.raises(exceptions.KazooException) as raised:
        await future
    return raised.type


class Watches:
    """``fired`` has the name of each watch that was called."""

    def __init__(self, client, root):
        self.fired = []
        self._client = client
        self._root = root

    def named(self, name):
        return functools.partial(self.fired.append, name)

    async def settled(self):
        """Return and forget the fired watches. Events arrive in order, so a last one shows that none is in flight."""
        path = f"{self._root}-{uuid.uuid4().hex}"
        await self._client.call("exists", path, watch=self.named("last"))
        await self._client.call("create", path, ephemeral=True)
        await until(lambda: "last" in self.fired, TIMEOUT_SECONDS)
        fired = sorted(self.fired[:-1])
        self.fired.clear()
        return fired


@on_each_server
async def test_znodes_have_data_versions_and_children(rig):
    client = await rig.connect()
    path = rig.root + "/a/b"
    assert await client.call("exists", path) is None
    assert await client.call("create", path, b"first", makepath=True) == path
    assert (await client.call("set", path, b"second", 0)).version == 1
    data, stat = await client.call("get", path)
    assert (data, stat.version, stat.ephemeralOwner) == (b"second", 1, 0)
    assert await client.call("get_children", rig.root) == ["a"]
    await client.call("delete", path)
    assert await client.call("get_children", rig.root + "/a") == []


@on_each_server
async def test_stats_order_changes_and_count_children(rig):
    client = await rig.connect()
    a, b = (f"{rig.root}/{name}" for name in "aé")
    await client.call("create", b, None)
    await client.call("create", a)
    assert (await client.call("get", b))[0] is None
    changed = await client.call("set", b, b"data")
    created = await client.call("exists", a)
    assert changed.czxid < created.czxid == created.mzxid < changed.mzxid
    assert changed.dataLength == 4
    await client.call("delete", a)
    parent = await client.call("exists", rig.root)
    assert (parent.numChildren, parent.cversion, parent.version) == (1, 3, 0)
    assert parent.pzxid > changed.mzxid
    assert await client.call("get_children", rig.root) == ["é"]


@on_each_server
async def test_ephemeral_znode_has_no_children_and_the_root_cannot_be_deleted(rig):
    client = await rig.connect()
    await client.call("create", rig.root + "/a", ephemeral=True)
    assert await error_of(client.call("create", rig.root + "/a/b")) is exceptions.NoChildrenForEphemeralsError
    assert await error_of(client.call("delete", "/")) is exceptions.BadArgumentsError


@on_each_server
async def test_invalid_requests_fail_and_change_nothing(rig):
    client = await rig.connect()
    path = rig.root + "/a"
    await client.call("create", path, b"first")
    assert await error_of(client.call("create", path)) is exceptions.NodeExistsError
    assert await error_of(client.call("set", path, b"", 7)) is exceptions.BadVersionError
    assert await error_of(client.call("delete", rig.root)) is exceptions.NotEmptyError
    for method, *arguments in [("create",), ("get",), ("get_children",), ("delete",), ("set", b"", 7)]:
        assert await error_of(client.call(method, path + "/b/c", *arguments)) is exceptions.NoNodeError
    data, stat = await client.call("get", path)
    assert (data, stat.version) == (b"first", 0)


@on_each_server
async def test_transaction_is_atomic(rig):
    client = await rig.connect()
    a, b, c = (f"{rig.root}/{name}" for name in "abc")
    await client.transact([("create", (b, b"", None, True))])
    creations = [("create", (each, b"", None, True)) for each in (a, b, c)]
    assert await error_of(client.transact(creations)) is exceptions.NodeExistsError
    assert await error_of(client.transact([("check", (a, -1)), ("delete", (b,))])) is exceptions.NoNodeError
    assert await client.call("get_children", rig.root) == ["b"]
    await client.transact([("check", (b, -1)), ("delete", (b,)), creations[0]])
    assert await client.call("get_children", rig.root) == ["a"]


@on_each_server
async def test_watches_fire_once_for_their_kind_of_change(rig):
    client = await rig.connect()
    watches = Watches(client, rig.root)
    path = rig.root + "/a"
    await error_of(client.call("get", path, watch=watches.named("failed get")))
    await client.call("exists", path, watch=watches.named("exists"))
    await client.call("get_children", rig.root, watch=watches.named("children"))
    await client.call("create", path)
    assert await watches.settled() == ["children", "exists"]
    repeated = watches.named("get")
    for _ in range(2):
        await client.call("get", path, watch=repeated)
    await client.call("get_children", rig.root, watch=watches.named("children"))
    await error_of(client.call("set", path, b"", 7))
    assert await watches.settled() == []
    for _ in range(2):
        await client.call("set", path, b"")
    assert await watches.settled() == ["get"]
    await client.call("get", path, watch=repeated)
    await client.call("delete", path)
    assert await watches.settled() == ["children", "get"]


@on_each_server
async def test_stop_removes_ephemeral_znodes_and_fails_later_requests(rig):
    owner = await rig.connect()
    other = await rig.connect()
    watches = Watches(other, rig.root)
    path = rig.root + "/a"
    await owner.call("create", path, ephemeral=True)
    assert (await other.call("exists", path, watch=watches.named("exists"))).ephemeralOwner == owner.session_id
    await owner.stop()
    assert await other.call("exists", path) is None
    assert await watches.settled() == ["exists"]
    await owner.reaches(KazooState.LOST)
    assert await error_of(owner.call("get", rig.root)) is exceptions.ConnectionClosedError


@on_each_server
async def test_disconnect_fails_pending_requests_and_fires_watches_but_keeps_the_session(rig):
    client = await rig.connect()
    watches = Watches(client, rig.root)
    path = rig.root + "/a"
    await client.call("create", path, ephemeral=True)
    await client.call("get", path, watch=watches.named("get"))
    with client.cut_off():
        pending = client.call("get", path)
        client.reset()
    assert await error_of(pending) is exceptions.ConnectionLoss
    await client.reaches(KazooState.SUSPENDED, KazooState.CONNECTED)
    assert client.states[2] == client.states[0] == (KazooState.CONNECTED, client.session_id, LONG_SECONDS)
    assert client.states[1][1] is None
    assert await watches.settled() == ["get"]
    await client.call("delete", path)
    assert await watches.settled() == []


@on_each_server
async def test_isolated_client_is_suspended_and_learns_of_expiry_only_when_it_reconnects(rig):
    other = await rig.connect()
    owner = await rig.connect(SHORT_SECONDS)
    watches = Watches(other, rig.root)
    path = rig.root + "/a"
    sent_at = rig.loop.time()
    await owner.call("create", path, ephemeral=True)
    with owner.cut_off():
        await other.call("get", path, watch=watches.named("get"))
        await until(lambda: watches.fired, TIMEOUT_SECONDS)
        assert rig.loop.time() - sent_at >= SHORT_SECONDS - 0.01
        await owner.reaches(KazooState.SUSPENDED)
        assert len(owner.states) == 2
        queued = owner.call("get", path)
    assert await error_of(queued) is exceptions.SessionExpiredError
    await owner.reaches(KazooState.SUSPENDED, KazooState.LOST, KazooState.CONNECTED)
    assert owner.states[3][1] != owner.states[0][1]
    assert await owner.call("exists", path) is None


@on_each_server
async def test_session_survives_a_server_outage_that_exceeds_its_timeout(rig):
    client = await rig.connect(2 * SHORT_SECONDS)
    path = rig.root + "/a"
    await client.call("create", path, ephemeral=True)
    await rig.stop_server()
    await client.reaches(KazooState.SUSPENDED)
    queued = client.call("exists", path)
    await asyncio.sleep(2 * SHORT_SECONDS + 1)
    await rig.start_server()
    assert (await queued).ephemeralOwner == client.states[0][1]
    await client.reaches(KazooState.SUSPENDED, KazooState.CONNECTED)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("has_election", [True])
@on_each_server
async def test_restore_with_an_election_revives_the_backups_sessions_and_expires_newer_ones(restorable_rig):
    rig = restorable_rig
    older = await rig.connect()
    departed = await rig.connect()
    released, abandoned, later = (f"{rig.root}/{name}" for name in "abc")
    await older.call("create", released, ephemeral=True)
    await departed.call("create", abandoned, ephemeral=True)
    departed_id = departed.session_id
    await rig.back_up()
    await departed.stop()
    await older.call("delete", released)
    await older.call("create", later, ephemeral=True)
    newer = await rig.connect()
    await rig.restore()
    await older.reaches(KazooState.SUSPENDED, KazooState.CONNECTED)
    assert (await older.call("exists", released)).ephemeralOwner == older.session_id == older.states[0][1]
    assert await older.call("exists", later) is None
    watches = Watches(older, rig.root)
    assert (await older.call("exists", abandoned, watch=watches.named("expired"))).ephemeralOwner == departed_id
    await newer.reaches(KazooState.SUSPENDED, KazooState.LOST, KazooState.CONNECTED)
    await until(lambda: watches.fired, TIMEOUT_SECONDS)
    assert await older.call("get_children", rig.root) == ["a"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("has_election", [False])
@on_each_server
async def test_restore_without_an_election_refuses_a_client_until_the_transaction_id_catches_up(restorable_rig):
    rig = restorable_rig
    older = await rig.connect()
    path = rig.root + "/a"
    await older.call("create", path, ephemeral=True)
    await rig.back_up()
    for _ in range(20):
        await older.call("set", rig.root, b"")
    await rig.restore()
    newer = await rig.connect()
    assert (await newer.call("exists", path)).ephemeralOwner == older.states[0][1]
    await asyncio.sleep(SHORT_SECONDS)
    assert [each[0] for each in older.states] == [KazooState.CONNECTED, KazooState.SUSPENDED]
    for _ in range(20):
        await error_of(newer.call("set", path, b"", 7))
    await older.reaches(KazooState.SUSPENDED, KazooState.CONNECTED)
