"""Members of the current and an earlier kiel version share a ZooKeeper-based group and replace each other.

Both versions write the same event log, so the same checks apply to both (tests/support/group_log.py).
"""

import sys
import time

import pytest
from tornado import gen, ioloop

from tests.support import group_log, process
from tests.support.group_trial import PARTITIONS, ROOT, Trial
from tests.support.loop import on_loop

EARLIER = "1191baa56dc313163bbc124d4c18e074da2676d5"
MEMBER = "tests/support/group_member.py"
REQUIRED_FILES = ["kiel", "tests/__init__.py", "tests/support/__init__.py", MEMBER]
PRINT_PATHS = "import kiel, tests.support.group_member as member; print(kiel.__file__); print(member.__file__)"

SEED = 11912
MORE_PARTITIONS = PARTITIONS + 2
SESSION_SECONDS = 6
OPTIONS = dict(zk_session_timeout_ms=SESSION_SECONDS * 1000, auto_offset_reset="earliest", metadata_max_age_ms=1000)
# The earlier version does not recommit offsets periodically.
CURRENT_OPTIONS = {"offset_refresh_ms": 1000}


@pytest.fixture(scope="module")
def earlier(tmpdir_factory):
    """A directory with the earlier kiel version and the files needed to run a member with it."""
    try:
        archive = process.run(["git", "archive", EARLIER] + REQUIRED_FILES, cwd=ROOT)
    except (process.ProcessError, OSError) as error:
        pytest.skip("the earlier kiel version is not in the git history (shallow clone?): %s" % error)
    directory = str(tmpdir_factory.mktemp("earlier"))
    process.run(["tar", "x"], archive, cwd=directory)
    found = process.run(["env", "PYTHONPATH=" + directory, sys.executable, "-c", PRINT_PATHS]).decode().splitlines()
    assert len(found) == 2 and all(path.startswith(directory) for path in found)
    return directory


class VersionChangeTrial(Trial):
    """A Trial in which members of one version replace those of another, and the first version finally returns.

    `before` and `after` are (the version's directory, its options). The oldest member always leaves first.
    """

    def __init__(self, servers, directory, settings, before, after):
        super().__init__(servers, directory, SEED, settings)
        self._before = before
        self._after = after
        # The offsets and commit metadata after all records were handled, before the rollback
        self.commits_before_rollback = None

    @gen.coroutine
    def run(self):
        self._use_version(self._before)
        yield self._begin(2)
        self._use_version(self._after)
        yield self._round("come")
        yield self._add_partitions()
        yield self._round("go")
        yield self._round("come")
        yield self._round("kill")
        self._end_round(time.time())
        yield self._roll_back()

    def _use_version(self, version):
        self.root, options = version
        self._settings = dict(self._settings, options=options)

    def _pick(self):
        return self.live.pop(0)

    @gen.coroutine
    def _add_partitions(self):
        """Add partitions to the topic, and wait until the members have discovered and assigned them."""
        start = time.time()
        topic = self._settings["topic"]
        create = self._servers.create_partitions
        yield ioloop.IOLoop.current().run_in_executor(None, create, topic, MORE_PARTITIONS)
        self.flow.partitions = MORE_PARTITIONS
        yield self._settle(start)

    @gen.coroutine
    def _roll_back(self):
        """Once all records are handled, let the first version take over again, and then stop all members."""
        self.flow.running = False
        yield self._flowing
        assert self.flow.failures == []
        yield self._until(self._is_all_handled, "all records are handled")
        yield self._until(lambda: self.committed() == self.end_offsets, "all offsets are committed")
        self.commits_before_rollback = self.commits()
        self._use_version(self._before)
        last = self._come()
        yield self._settle(time.time(), flowing=())
        while self.live != [last]:
            yield self._go()
        yield self._settle(time.time(), flowing=())
        yield self._rest()
        yield self._go()

    @property
    def end_offsets(self):
        return {partition: last + 1 for partition, last in self.flow.ends.items()}


@pytest.fixture
def make_trial(kafka, zookeeper, earlier, tmpdir):
    """A function (topic, whether the earlier version runs first) that creates a VersionChangeTrial."""
    trials = []

    def make(topic, is_upgrade):
        kafka.create_topic(topic, partitions=PARTITIONS, config={"message.timestamp.type": "LogAppendTime"})
        options = dict(OPTIONS, zk_hosts=zookeeper.address)
        versions = [(earlier, options), (ROOT, dict(options, **CURRENT_OPTIONS))]
        settings = {"group": "group of %s" % topic, "topic": topic, "protocol": None}
        trials.append(VersionChangeTrial(kafka, tmpdir, settings, *(versions if is_upgrade else reversed(versions))))
        return trials[-1]

    yield make
    for each in trials:
        each.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_upgrade", [True, pytest.param(False, marks=pytest.mark.soak)])
@on_loop(timeout=110)
def test_old_and_new_kiel_versions_share_a_group_without_losing_records(make_trial, is_upgrade, record_property):
    trial = make_trial("versions-%s" % ("up" if is_upgrade else "down"), is_upgrade)
    yield trial.run()
    events = trial.events
    record_property("figures", "Mixed kiel versions: %s" % trial.summary())
    assert group_log.losses(events, trial.flow.appended) == []
    assert group_log.double_owners(events) == []
    assert group_log.trespasses(events) == []
    assert group_log.expulsions(events) == []
    assert group_log.undue_repeats(events) == []
    assert group_log.disorders(events) == []
    assert trial.committed() == trial.end_offsets and len(trial.end_offsets) == MORE_PARTITIONS
    # A member that owned a partition without handling any records has left its commit metadata unchanged.
    assert trial.commits() == trial.commits_before_rollback and all(
        metadata for _, metadata in trial.commits_before_rollback.values()
    )
