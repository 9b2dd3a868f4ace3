"""Members of this kiel and of an earlier one share a group that ZooKeeper keeps, and follow each other in it.

What members log is the same for both, and so is what that proves (tests/support/group_log.py).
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
NEEDED = ["kiel", "tests/__init__.py", "tests/support/__init__.py", MEMBER]
WHERE = "import kiel, tests.support.group_member as member; print(kiel.__file__); print(member.__file__)"

SEED = 11912
MORE_PARTITIONS = PARTITIONS + 2
SESSION_SECONDS = 6
OPTIONS = dict(zk_session_timeout_ms=SESSION_SECONDS * 1000, auto_offset_reset="earliest", metadata_max_age_ms=1000)
# The earlier one doesn't commit anything again.
PRESENT_OPTIONS = {"offset_refresh_ms": 1000}


@pytest.fixture(scope="module")
def earlier(tmpdir_factory):
    """A directory with the earlier kiel, and what it takes to run a member of it."""
    try:
        archive = process.run(["git", "archive", EARLIER] + NEEDED, cwd=ROOT)
    except (process.ProcessError, OSError) as error:
        pytest.skip("the earlier kiel isn't in git here, as in a shallow clone: %s" % error)
    directory = str(tmpdir_factory.mktemp("earlier"))
    process.run(["tar", "x"], archive, cwd=directory)
    found = process.run(["env", "PYTHONPATH=" + directory, sys.executable, "-c", WHERE]).decode().splitlines()
    assert len(found) == 2 and all(path.startswith(directory) for path in found)
    return directory


class Succession(Trial):
    """A Trial in which members of one version follow those of another one, and these come back in the end.

    `before` and `after` are (where the version is, its options). Who has been there for longest goes first.
    """

    def __init__(self, servers, directory, settings, before, after):
        super(Succession, self).__init__(servers, directory, SEED, settings)
        self._before = before
        self._after = after
        self.kept = None  # what was committed when all was handled, and half of the members were to go

    @gen.coroutine
    def run(self):
        self._let_come(self._before)
        yield self._begin(2)
        self._let_come(self._after)
        yield self._round("come")
        yield self._grow()
        yield self._round("go")
        yield self._round("come")
        yield self._round("kill")
        self._end_round(time.time())
        yield self._go_back()

    def _let_come(self, version):
        self.root, options = version
        self._settings = dict(self._settings, options=options)

    def _pick(self):
        return self.live.pop(0)

    @gen.coroutine
    def _grow(self):
        """Give the topic more partitions, and see that the members find and share them."""
        began = time.time()
        topic = self._settings["topic"]
        create = self._servers.create_partitions
        yield ioloop.IOLoop.current().run_in_executor(None, create, topic, MORE_PARTITIONS)
        self.flow.partitions = MORE_PARTITIONS
        yield self._settle(began)

    @gen.coroutine
    def _go_back(self):
        """Have the first version take over again when there is nothing left to handle, and end."""
        self.flow.running = False
        yield self._flowing
        assert self.flow.failures == []
        yield self._until(self._is_all_handled, "all records are handled")
        yield self._until(lambda: self.committed() == self.all_committed, "all is committed")
        self.kept = self.commits()
        self._let_come(self._before)
        last = self._come()
        yield self._settle(time.time(), flowing=())
        while self.live != [last]:
            yield self._go()
        yield self._settle(time.time(), flowing=())
        yield self._rest()
        yield self._go()

    @property
    def all_committed(self):
        return {partition: last + 1 for partition, last in self.flow.ends.items()}


@pytest.fixture
def succession_of(kafka, zookeeper, earlier, tmpdir):
    """A function (topic, whether the earlier version comes first) that makes a Succession."""
    made = []

    def make(topic, is_upgrade):
        kafka.create_topic(topic, partitions=PARTITIONS, config={"message.timestamp.type": "LogAppendTime"})
        options = dict(OPTIONS, zk_hosts=zookeeper.address)
        versions = [(earlier, options), (ROOT, dict(options, **PRESENT_OPTIONS))]
        settings = {"group": "group of %s" % topic, "topic": topic, "protocol": None}
        made.append(Succession(kafka, tmpdir, settings, *(versions if is_upgrade else reversed(versions))))
        return made[-1]

    yield make
    for each in made:
        each.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_upgrade", [True, pytest.param(False, marks=pytest.mark.soak)])
@on_loop(timeout=110)
def test_old_and_new_kiel_share_a_group(succession_of, is_upgrade, record_property):
    trial = succession_of("versions-%s" % ("up" if is_upgrade else "down"), is_upgrade)
    yield trial.run()
    events = trial.events
    record_property("figures", "Mixed kiel versions: %s" % trial.summary())
    assert group_log.losses(events, trial.flow.appended) == []
    assert group_log.double_owners(events) == []
    assert group_log.trespasses(events) == []
    assert group_log.expulsions(events) == []
    assert group_log.undue_repeats(events) == []
    assert group_log.disorders(events) == []
    assert trial.committed() == trial.all_committed and len(trial.all_committed) == MORE_PARTITIONS
    # Whoever had a partition without handling anything has left the text that is kept with its offset as it was.
    assert trial.commits() == trial.kept and all(text for _, text in trial.kept.values())
