"""Members keep consuming their partitions during a cooperative rebalance."""
import time
from contextlib import closing

import pytest
from tornado import gen

from kiel.protocol.describe_groups import DescribeGroupsRequest
from tests.support import admin, group_log
from tests.support.group_trial import Trial
from tests.support.loop import on_loop

SEED = 20202
# Per partition. Producing these takes many heartbeat intervals, so the members have rejoined by then.
RECORDS = 100


class HandoverTrial(Trial):
    """A member joins and leaves. Each time, a paused member keeps the rebalance from completing."""

    @gen.coroutine
    def run(self):
        yield self._begin(3)
        paused, active = self.live[:2]
        for change in self._come, self._terminate:
            paused.pause()
            change()
            yield self._until(self._is_rebalancing, "the rebalance has started")
            targets = {number: self.flow.ends[number] + RECORDS for number in self._standing.owned[active.name]}
            yield self._until(
                lambda: all(self._standing.handled[number][0] >= targets[number] for number in targets),
                "the active member consumes during the rebalance",
            )
            assert targets and self._is_rebalancing()
            paused.resume()
            yield self._settle(time.time())
        yield self._end()

    def _pick(self):
        return self.live.pop()

    def _is_rebalancing(self):
        (group,) = admin.call(self._servers.port(1), DescribeGroupsRequest(groups=[self._settings["group"]]), 0).groups
        return group.group_state == "PreparingRebalance"


@pytest.mark.slow
@on_loop(timeout=110)
def test_retained_partitions_flow_during_cooperative_rebalance(kafka, tmpdir):
    options = dict(session_timeout_ms=120000, heartbeat_interval_ms=100)
    with closing(HandoverTrial.on_new_topic(kafka, tmpdir, SEED, "CooperativeStickyProtocol", **options)) as trial:
        yield trial.run()
    assert group_log.losses(trial.events, trial.flow.appended) == []
    assert group_log.double_owners(trial.events) == []
    assert group_log.trespasses(trial.events) == []
    assert group_log.repeats(trial.events) == []
