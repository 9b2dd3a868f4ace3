"""Two instances serve 100 tenants on three brokers, while ten tenants lag, through deploys, a kill and a rollback."""

import asyncio
import collections
import pathlib
import random
import signal
import subprocess
import time

import pytest

import kiel
from kiel.handlers.tracker import commit_metadata
from tests.support import cache, earlier_version
from tests.support.kafka import KafkaServers
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.real_time, pytest.mark.timeout(900)]

MEMBER = str(pathlib.Path(__file__).with_name("tenant_member.py"))
LAGGING = 10
PARTITIONS = 4
# The producer writes 20 records every 50 ms, and half of them belong to the first ten tenants.
STEP_RECORDS = 4000

Call = collections.namedtuple("Call", "tenant number produced_at handled_at")


@pytest.fixture(scope="module")
def servers():
    with KafkaServers(brokers=3) as started:
        yield started


class Trial:
    def __init__(self, servers, topic, directory, is_lagging):
        servers.create_topic(topic, PARTITIONS, 3)
        self._brokers = servers.bootstrap
        self._topic = topic
        self._directory = directory
        (directory / "handled").touch()
        if is_lagging:
            (directory / "lagging").touch()
        self.tenants = []  # by record number
        self.members = []

    async def __aenter__(self):
        self._is_producing = True
        self._producing = None
        return self

    async def __aexit__(self, *error):
        for member in self.members:
            member.kill()
            member.wait()
        self._is_producing = False
        await self._producing

    async def begin(self, root):
        await self._start(root)
        await self._start(root)
        self._producing = asyncio.ensure_future(self._produce())

    async def _produce(self):
        choices = random.Random(1)
        async with kiel.Producer(self._brokers) as producer:
            while self._is_producing:
                for _ in range(20):
                    tenant = choices.choice([choices.randrange(LAGGING), choices.randrange(LAGGING, 100)])
                    producer.produce(self._topic, [len(self.tenants), time.time()], key=str(tenant))
                    self.tenants.append(tenant)
                await asyncio.sleep(0.05)

    async def _start(self, root):
        arguments = ",".join(self._brokers), self._topic, str(self._directory)
        with open(self._directory / "log", "a") as log:
            self.members.append(subprocess.Popen([*earlier_version.on_python_3(root), MEMBER, *arguments], stderr=log))
        async with kiel.Admin(self._brokers) as admin:
            while True:
                assert all(member.poll() is None for member in self.members), (self._directory / "log").read_text()
                if self._topic in await admin.list_groups():
                    members = (await admin.describe_groups(self._topic))[self._topic].members
                    if len(members) == len(self.members) and all(each.partitions for each in members):
                        return
                await asyncio.sleep(0.5)

    async def replace(self, root, number=signal.SIGTERM):
        """Stop the older member, and start another."""
        member = self.members[0]
        member.send_signal(number)
        await until(lambda: member.poll() is not None)
        assert self.members.pop(0).returncode == (0 if number == signal.SIGTERM else -number)
        await self._start(root)

    def calls(self):
        lines = (self._directory / "handled").read_text().split("\n")[:-1]
        return [Call(int(tenant), int(number), *map(float, times)) for tenant, number, *times in map(str.split, lines)]

    async def _until_handled(self, numbers):
        while numbers.difference(call.number for call in self.calls()):
            assert all(member.poll() is None for member in self.members), (self._directory / "log").read_text()
            await asyncio.sleep(1)

    async def step(self, records=STEP_RECORDS, waits_for_others=True):
        """Wait for more records, and until the healthy tenants have theirs. Return the number of calls so far."""
        count = len(self.tenants) + records
        await until(lambda: len(self.tenants) >= count, 300)
        if waits_for_others:
            await self._until_handled({number for number in range(count) if self.tenants[number] >= LAGGING})
        return len(self.calls())

    async def listed_keys(self):
        """Return the number of keys whose backlogs the commit metadata lists."""
        async with kiel.Admin(self._brokers) as admin:
            commits = (await admin.committed(self._topic, self._topic, metadata=True))[self._topic].values()
        return sum(len(commit_metadata.read(each.metadata, each.offset, 2**63).backlogs) for each in commits)

    async def finish(self):
        """Let all tenants catch up, and check that nothing is lost or reordered."""
        self._is_producing = False
        await self._producing
        (self._directory / "lagging").unlink(missing_ok=True)
        await self._until_handled(set(range(len(self.tenants))))
        handled = collections.defaultdict(list)
        for call in self.calls():
            handled[call.tenant].append(call.number)
        for tenant, numbers in handled.items():
            assert list(dict.fromkeys(numbers)) == [each for each, owner in enumerate(self.tenants) if owner == tenant]

    def figures(self, phases):
        """Return {phase: (repeats, the longest delay of a healthy tenant)}, given {phase: calls until its end}."""
        calls = self.calls()
        seen = set()
        found = {}
        start = 0
        for name, end in phases.items():
            first = {call.number: call for call in reversed(calls[start:end]) if call.number not in seen}
            delay = max(call.handled_at - call.produced_at for call in first.values() if call.tenant >= LAGGING)
            found[name] = end - start - len(first), round(delay, 1)
            seen.update(first)
            start = end
        return found


@pytest.mark.parametrize("is_lagging", [False, True])
def test_deploy_repeats_nothing_and_a_kill_loses_nothing(servers, tmp_path, is_lagging, record_property):
    async def main():
        async with Trial(servers, "tenants-%s" % is_lagging, tmp_path, is_lagging) as trial:
            await trial.begin(cache.ROOT)
            phases = {"steady": await trial.step(3 * STEP_RECORDS)}
            assert bool(await trial.listed_keys()) == is_lagging
            for _ in range(2):
                await trial.replace(cache.ROOT)
            phases["deploy"] = await trial.step()
            await trial.replace(cache.ROOT, signal.SIGKILL)
            phases["kill"] = await trial.step()
            await trial.finish()
            return len(trial.tenants), trial.figures(phases)

    count, figures = asyncio.run(main())
    record_property("figures", "%d records, lagging=%s; (repeats, longest delay): %s" % (count, is_lagging, figures))
    assert figures["steady"][0] == figures["deploy"][0] == 0


def test_upgrade_and_rollback_lose_and_reorder_nothing(servers, tmp_path, tmp_path_factory, record_property):
    earlier = earlier_version.export(str(tmp_path_factory.mktemp("earlier")), earlier_version.RELEASE_0_22)

    async def main():
        async with Trial(servers, "tenants-mixed", tmp_path, True) as trial:
            await trial.begin(earlier)
            await trial.step(STEP_RECORDS // 2, waits_for_others=False)
            await trial.replace(cache.ROOT)
            await trial.step(STEP_RECORDS // 4, waits_for_others=False)
            await trial.replace(cache.ROOT)
            phases = {"upgrade": await trial.step(2 * STEP_RECORDS)}
            assert await trial.listed_keys()
            for _ in range(2):
                await trial.replace(earlier)
                await trial.step(STEP_RECORDS // 2, waits_for_others=False)
            await trial.finish()
            return len(trial.tenants), trial.figures(dict(phases, rollback=len(trial.calls())))

    count, figures = asyncio.run(main())
    record_property("figures", "%d records, mixed releases; (repeats, longest delay): %s" % (count, figures))
    assert figures["upgrade"][0] == 0
