"""The pause marker is a stored format, so these tests spell it out."""

import struct

import pytest

import kiel
from kiel.clients.admin import OffsetAndMetadata, managed_pauses
from kiel.coordination.members import pause_marker
from kiel.testing.embedded_broker import EmbeddedConnection
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until

NOW_MS = 1_800_000_000_000

# OffsetCommit version 2 after its header: the group id, no generation, member or retention, and one entry for t[0]
COMMIT = b"\0\x0cg.kiel-pause" + b"\xff" * 4 + b"\0\0" + b"\xff" * 8 + b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0"
PAUSE = COMMIT + b"\0\0\x01\xa3\x18\x5c\x50\x00" + b"\0\x11kiel-pause=paused"
RESUME = COMMIT + b"\0\0\x01\xa3\x18\x5c\x50\x01" + b"\0\x12kiel-pause=resumed"


@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([], None),
        ([(5, "kiel-pause=later-format")], None),
        ([(5, "kiel-pause=paused"), (6, "")], "kiel-pause=paused"),
        ([(5, "kiel-pause=paused"), (6, "kiel-pause=resumed")], "kiel-pause=resumed"),
        ([(7, "kiel-pause=paused"), (6, "kiel-pause=resumed")], "kiel-pause=paused"),
        ([(6, "kiel-pause=resumed"), (6, "kiel-pause=paused")], "kiel-pause=paused"),
    ],
)
def test_newest_known_entry_counts(entries, expected):
    assert pause_marker.state([OffsetAndMetadata(*each) for each in entries]) == expected


@async_test
async def test_commands_send_these_bytes(kiel_cluster, monkeypatch):
    frames = []
    receive = EmbeddedConnection.receive
    monkeypatch.setattr(EmbeddedConnection, "receive", lambda self, data: frames.append(data) or receive(self, data))
    kiel_cluster.set_api_versions("offset_commit", 2, 2)
    kiel_cluster.produce("t", 1)
    async with kiel.ManagedConsumer(kiel_cluster.brokers, "g", ["t"]) as member:
        await member.consume("t")
        member.acknowledge("t")
    monkeypatch.setattr(managed_pauses, "time", type("Clock", (), {"time": lambda: NOW_MS / 1000}))
    frames.clear()
    async with kiel.Admin(kiel_cluster.brokers, client_id="") as admin:
        await admin.pause_group("g")
        await admin.resume_group("g")
    assert [bytes(each[10:]) for each in frames if each[:2] == struct.pack(">h", 8)] == [PAUSE, RESUME]


@async_test
async def test_member_obeys_a_stored_marker(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 1)
    async with kiel.Admin(kiel_cluster.brokers) as admin:
        await admin.set_offsets("g.kiel-pause", {"t": {0: (NOW_MS, "kiel-pause=paused")}})
        async with kiel.ManagedConsumer(kiel_cluster.brokers, "g", ["t"]) as member:
            assert (await member.consume("t"), member.health()["state"]) == ([], "paused")
            await admin.set_offsets("g.kiel-pause", {"t": {0: (NOW_MS + 1, "kiel-pause=resumed")}})
            assert await until(lambda: member.consume("t")) == [1]
    logbook.expect("group g is paused")
