"""Members of four kiel versions share a group on a ZooKeeper ensemble, while members and servers are killed."""

import contextlib
import time

import pytest
from tornado import gen

from tests.support import earlier_version, group_log
from tests.support.group_trial import ROOT, Trial
from tests.support.loop import on_loop
from tests.support.zookeeper_ensemble import ZooKeeperEnsemble

pytestmark = [pytest.mark.kafka, pytest.mark.soak, pytest.mark.timeout(900)]

EARLIER = "b6c3f02d", "1454756a", "1191baa"
SEED = 1454
ELECTION_SECONDS = 180


class MixedVersionTrial(Trial):
    @gen.coroutine
    def run(self, roots, ensemble):
        """Start a member from each of `roots`. Replace each after a kill, gracefully, and after another kill."""
        self._flowing = self.flow.run()
        for root in roots:
            yield self._add(root)
        for kind in "kill", "go", "kill":
            for root in roots:
                yield self._round(kind)
                yield self._add(root)
            leader = ensemble.leader
            ensemble.kill(leader)
            ensemble.start(leader)
            yield ensemble.wait_for_all_peers(ELECTION_SECONDS)
            yield self._settle(time.time())
        yield self._end()

    def _add(self, root):
        self.root = root
        return self._round("come")

    def _pick(self):
        return self.live.pop(0)


@on_loop(timeout=880)
def test_mixed_versions_lose_nothing_and_never_have_two_owners(kafka, tmpdir, record_property):
    roots = []
    for commit in EARLIER:
        roots += [earlier_version.export(str(tmpdir.mkdir(commit)), commit), ROOT]
    with ZooKeeperEnsemble(tick_ms=2000) as ensemble:
        yield ensemble.connect(ELECTION_SECONDS)
        hosts = [peer.address for peer in ensemble.peers.values()]
        try:
            with contextlib.closing(MixedVersionTrial.on_new_topic(kafka, tmpdir, SEED, zk_hosts=hosts)) as trial:
                yield trial.run(roots, ensemble)
        finally:
            yield ensemble.disconnect()
    events = trial.events
    record_property("figures", "Four kiel versions on a ZooKeeper ensemble: %s" % trial.summary())
    assert group_log.losses(events, trial.flow.appended) == []
    assert group_log.disorders(events) == []
    assert group_log.double_owners(events) == []
    assert group_log.trespasses(events) == []
    assert group_log.undue_repeats(events) == []
