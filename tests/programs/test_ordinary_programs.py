"""Ordinary programs run well: they lose, repeat and delay no record, log no false warning and fail no probe.

``application.py`` has the programs, ``deployment.py`` the events, and ``expectations.py`` the exact limits.
"""

import collections
import itertools
import multiprocessing

import pytest

from tests.programs import application, deployment, expectations
from tests.simulation.command import HASH_SEED

Row = collections.namedtuple("Row", "consumer loop commits event traffic", defaults=["even"])

CHOICES = Row(
    consumer=["grouped", "grouped_with_topics", "eager", "cooperative", "kip_848"],
    loop=["one_topic", "topics_in_turn", "loop_per_topic", "sleeping", "process"],
    commits=["automatic", "manual", "timer", "transactions", "never"],
    event=["rolling_deploy", "added_partitions", "backlog", "long_stall"],
    traffic=["even"],
)

# Some faults need three or four choices together, so add rows rather than rearranging these.
TABLE = """
    grouped              one_topic       automatic     added_partitions
    grouped              one_topic       manual        backlog
    grouped              one_topic       never         long_stall
    grouped              topics_in_turn  automatic     rolling_deploy
    grouped              topics_in_turn  timer         added_partitions
    grouped              loop_per_topic  transactions  rolling_deploy
    grouped              sleeping        transactions  added_partitions
    grouped_with_topics  one_topic       manual        rolling_deploy
    grouped_with_topics  topics_in_turn  transactions  backlog
    grouped_with_topics  loop_per_topic  timer         long_stall
    grouped_with_topics  sleeping        never         added_partitions
    grouped_with_topics  process         automatic     backlog
    grouped_with_topics  process         automatic     long_stall
    eager                one_topic       timer         rolling_deploy
    eager                one_topic       never         rolling_deploy
    eager                topics_in_turn  manual        long_stall
    eager                loop_per_topic  automatic     backlog
    eager                sleeping        manual        rolling_deploy
    eager                process         transactions  added_partitions
    cooperative          one_topic       manual        added_partitions
    cooperative          topics_in_turn  timer         rolling_deploy
    cooperative          loop_per_topic  never         backlog
    cooperative          sleeping        automatic     long_stall
    cooperative          process         transactions  rolling_deploy
    kip_848              one_topic       transactions  long_stall
    kip_848              topics_in_turn  never         rolling_deploy
    kip_848              loop_per_topic  manual        added_partitions
    kip_848              sleeping        timer         backlog
    kip_848              process         automatic     rolling_deploy
"""
ROWS = [Row(*line.split()) for line in TABLE.strip().splitlines()]

# These rows have further choices. Covering all their pairs would take too much CPU time.
SEVERAL_TOPICS_TABLE = """
    grouped              loop_per_topic  automatic     rolling_deploy  one_busy
    grouped              loop_per_topic  callback      rolling_deploy  one_busy
    grouped              until_stopped   automatic     rolling_deploy  six_topics
    grouped              topics_in_turn  callback      rolling_deploy  even
    grouped              occasional      automatic     rolling_deploy  even
    grouped              occasional      callback      rolling_deploy  even
    grouped              occasional_ack  automatic     rolling_deploy  even
    grouped              occasional_ack  callback      rolling_deploy  even
    grouped_with_topics  any_topic       automatic     rolling_deploy  six_topics
    eager                any_topic       callback      rolling_deploy  one_busy
    eager                occasional      manual        rolling_deploy  even
    cooperative          topics_in_turn  callback      rolling_deploy  even
    kip_848              any_topic       manual        rolling_deploy  even
"""
SEVERAL_TOPICS_ROWS = [Row(*line.split()) for line in SEVERAL_TOPICS_TABLE.strip().splitlines()]

FETCH_INTERVAL_TABLE = """
    grouped_tuned        loop_per_topic  automatic     rolling_deploy    one_busy
    grouped_tuned        topics_in_turn  manual        backlog           even
    eager_tuned          one_topic       transactions  rolling_deploy    even
    eager_tuned          process         automatic     added_partitions  even
"""
FETCH_INTERVAL_ROWS = [Row(*line.split()) for line in FETCH_INTERVAL_TABLE.strip().splitlines()]

HANDLERS_TABLE = """
    grouped              handlers        automatic     rolling_deploy    one_busy
    grouped              handlers        automatic     backlog           even
    eager                handlers        automatic     rolling_deploy    even
    cooperative          handlers        callback      rolling_deploy    even
    kip_848              handlers        automatic     long_stall        even
"""
HANDLERS_ROWS = [Row(*line.split()) for line in HANDLERS_TABLE.strip().splitlines()]


def is_possible(row):
    """process() requires topics and makes its own commits, and its transactions require a ManagedConsumer."""
    if row.loop == "process" and row.consumer == "grouped":
        return False
    if row.loop != "process" or row.commits == "automatic":
        return True
    return row.commits == "transactions" and row.consumer in application.MANAGED_CONSUMERS


POSSIBLE_ROWS = [row for row in map(Row._make, itertools.product(*CHOICES)) if is_possible(row)]


def pairs(rows):
    return {pair for row in rows for pair in itertools.combinations(row, 2)}


def cases():
    """CI runs the first row of each consumer and of each loop."""
    seen = set()
    for row in ROWS + SEVERAL_TOPICS_ROWS + FETCH_INTERVAL_ROWS + HANDLERS_ROWS:
        if not {row.consumer, row.loop} <= seen:
            yield row
        else:
            yield pytest.param(row, marks=pytest.mark.release)
        seen.update([row.consumer, row.loop])


@pytest.fixture(scope="module")
def interpreter():
    """A process with a fixed string hash seed, in which a row repeats exactly."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONHASHSEED", HASH_SEED)
        pool = multiprocessing.get_context("spawn").Pool(1)
    with pool:
        yield pool


def test_table_covers_every_possible_pair():
    assert set(ROWS) <= set(POSSIBLE_ROWS)
    assert pairs(ROWS) == pairs(POSSIBLE_ROWS)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("row", list(cases()), ids="-".join)
def test_program_runs_well(interpreter, row):
    seen = interpreter.apply(deployment.observe, [row])
    problems = expectations.problems(row, seen)
    assert not problems, "\n".join([f"event: {seen.event_began_at:.0f} to {seen.event_ended_at:.0f} s", *problems])
