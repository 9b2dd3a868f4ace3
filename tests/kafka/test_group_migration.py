"""A running group migrates from the classic protocol to KIP-848 and back."""

import asyncio
import time
from contextlib import closing

import pytest

import kiel
from tests.support import earlier_version, group_log
from tests.support.group_trial import MemberProcess, Trial

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


class MigrationTrial(Trial):
    async def run(self, earlier, strategy):
        """The member of the `earlier` version stays classic throughout. The others are replaced one at a time."""
        classic = {"partition.assignment.strategy": strategy, "heartbeat.interval.ms": 200}
        self.root = earlier
        await self._begin(1)
        ours = await self._add_kiel()
        theirs = await self._add_confluent(classic)
        await self._expect("classic")
        ours = await self._add_kiel(ours, "auto")
        await self._expect("consumer")
        theirs = await self._add_confluent({"group.protocol": "consumer"}, theirs)
        await self._add_confluent(classic, theirs)
        await self._expect("consumer")
        await self._add_kiel(ours)
        await self._expect("classic")
        await self._end()

    def _add_kiel(self, replaced=None, group_protocol="classic"):
        options = dict(self._settings["options"], group_protocol=group_protocol)
        return self._add("group_member", dict(self._settings, options=options), replaced)

    def _add_confluent(self, options, replaced=None):
        settings = dict(self._settings, options={"auto.offset.reset": "earliest", **options})
        del settings["protocol"]
        return self._add("librdkafka_member", settings, replaced)

    async def _add(self, program, settings, replaced):
        name = "%s-%d" % (program, len(self._processes))
        member = MemberProcess(self._directory, name, settings, "tests.support." + program)
        self._processes.append(member)
        self.live.append(member)
        await self._settle(time.time())
        if replaced is not None:
            self.live.remove(replaced)
            replaced.terminate()
            await self._until(lambda: not replaced.running, "%s has ended" % replaced.name)
            await self._settle(time.time())
        return member

    async def _expect(self, kind):
        async with kiel.Admin(self._servers.bootstrap) as admin:
            (group,) = (await admin.describe_groups(self._settings["group"])).values()
        assert (group.kind, len(group.members)) == (kind, 3)


@pytest.mark.parametrize(
    "assignor, strategy",
    [
        ("RangeProtocol", "range"),
        pytest.param("CooperativeStickyProtocol", "cooperative-sticky", marks=pytest.mark.soak),
    ],
)
def test_group_migrates_to_kip_848_and_back_without_losing_records(
    kafka, tmp_path, record_property, assignor, strategy
):
    earlier = earlier_version.export(str(tmp_path), earlier_version.FORMAT_2)
    with closing(MigrationTrial.on_new_topic(kafka, tmp_path, 848, assignor)) as trial:
        asyncio.run(trial.run(earlier, strategy))
    events = trial.events
    record_property("figures", "Migration from %s to KIP-848 and back: %s" % (strategy, trial.summary()))
    assert group_log.losses(events, trial.flow.appended) == []
    assert group_log.double_owners(events) == []
    # librdkafka may return uncommitted records of a partition that it revoked during the call.
    ours = [event for event in events if not event["member"].startswith("librdkafka")]
    assert group_log.expulsions(ours) + group_log.trespasses(ours) == []
    late = {each.handling for each in group_log.intrusions(events)}
    repeats = [each for each in group_log.repeats(events) if each.again not in late]
    assert [each for each in repeats if not each.before.member.startswith("librdkafka")] == []
