"""Members of a KIP-848 group join, close, are killed and are suspended while records are produced."""

import asyncio
import time
from contextlib import closing

import pytest

import kiel
from tests.support import group_log
from tests.support.group_trial import SESSION_MS, Trial, plan

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]

SEED = 848


class FreezingTrial(Trial):
    """Also suspends members until their sessions expire.

    The log records a freeze as a kill, after which the process continues under a new name. It may finish the one batch
    that it had already received; any other record of its old partitions counts as a second owner.
    """

    async def run(self, members, comes, goes, kills, freezes):
        self.thawed = set()
        self._interrupted = {}
        async with kiel.Admin(self._servers.bootstrap) as admin:
            await admin.alter_configs("group", {self._settings["group"]: {"consumer.session.timeout.ms": SESSION_MS}})
        await self._begin(members)
        kinds = plan(self._chance, comes, goes, kills, members)
        # After a join there is always another member to take over.
        frozen_after = self._chance.sample([number for number, kind in enumerate(kinds) if kind == "come"], freezes)
        for number, kind in enumerate(kinds):
            await self._round(kind)
            await self._rest()
            if number in frozen_after:
                await self._freeze()
        await self._end()

    def _is_balanced(self):
        counts = [len(self._standing.owned[member.name]) for member in self.live]
        return sum(counts) == self.flow.partitions and max(counts) - min(counts) <= 1

    async def _freeze(self):
        # A member that is frozen during a rebalance would log the rest of it under its new name.
        await self._until(self._is_balanced, "the assignment is balanced")
        member = self._pick()
        member.pause()
        committed = self.committed()
        frozen = time.time()
        await asyncio.sleep(0.1)
        self._read_logs()
        self._note(dict(time=time.time(), member=member.name, kind="killed", committed=committed))
        await self._settle(frozen)
        self._interrupted[member] = dict(member=member.name, time=frozen)
        member.name += "+"
        self.thawed.add(member.name)
        member.resume()
        self.live.append(member)
        await self._settle(time.time())

    def _read_logs(self):
        for member in self._processes:
            for event in member.news():
                event["member"] = member.name
                if event["kind"] == "handled":
                    event.update(self._interrupted.pop(member, {}))
                elif event["kind"] == "take" and event["partitions"]:
                    self._interrupted.pop(member, None)
                self._note(event)


@pytest.mark.parametrize(
    "rounds",
    [
        pytest.param(dict(comes=1, goes=1, kills=1, freezes=1), id="short"),
        pytest.param(dict(comes=12, goes=7, kills=6, freezes=5), id="full", marks=pytest.mark.soak),
    ],
)
def test_joins_leaves_kills_and_freezes_lose_no_records(kafka, tmp_path, record_property, rounds):
    options = dict(group_protocol="consumer", session_timeout_ms=SESSION_MS)
    with closing(FreezingTrial.on_new_topic(kafka, tmp_path, SEED, **options)) as trial:
        asyncio.run(trial.run(3, **rounds))
    events = trial.events
    record_property("figures", "KIP-848, %d membership changes: %s" % (sum(rounds.values()), trial.summary()))
    assert group_log.losses(events, trial.flow.appended) == []
    assert group_log.disorders(events) == []
    assert group_log.double_owners(events) + group_log.trespasses(events) == []
    assert group_log.undue_repeats(events) == []
    assert sorted(event["member"] for event in events if event["kind"] == "lost") == sorted(trial.thawed)
    assert trial.committed() == {partition: last + 1 for partition, last in trial.flow.ends.items()}
