"""What kiel is to reach, and whether it did in a run."""
import collections
import statistics

from benchmarks import data
from benchmarks.scenarios import (
    AIOKAFKA,
    BARE_LOOP,
    CONFLUENT,
    FLOOR,
    INSTALLED,
    KAFKA_PYTHON,
    KIEL,
    SCENARIOS,
    TRANSACTION_SIZES,
)

ALL = (CONFLUENT, INSTALLED, AIOKAFKA, KAFKA_PYTHON)

# `mine` and each of `theirs` are a (scenario, client); without `theirs` the figure itself is bounded, in `unit`.
Goal = collections.namedtuple("Goal", ("number", "mine", "theirs", "figure", "least", "most", "unit"))


def over_rounds(results, place, figure):
    """The median of a figure, but the highest of all of what is the longest in a round; None if it wasn't measured."""
    scenario, client = place
    rounds = [each[figure] for each in results.get(scenario, {}).get(client, ()) if figure in each]
    if not rounds:
        return None
    return max(rounds) if figure.endswith("_max_ms") else statistics.median(rounds)


def _faster(number, scenario, factor, others, client=KIEL):
    """At least `factor` times as many records a second as the best of `others`."""
    return Goal(number, (scenario, client), [(scenario, other) for other in others], "rate", factor, None, " times")


def _at_most(number, mine, theirs, figure, factor):
    return Goal(number, mine, [theirs], figure, None, factor, " times")


def _goals():
    for scenario, figure, factor in (
        ("echo", "latency_ms", 0.7), ("echo", "cpu_us", 0.7), ("quiet", "quiet_ms", 0.5),
        ("produce-awaited", "latency_ms", 0.7),
    ):  # fmt: skip
        yield _at_most(1, (scenario, KIEL), (scenario, AIOKAFKA), figure, factor)
    yield _faster(1, "produce-handled", 2.5, [AIOKAFKA])
    for scenario in ("echo", "produce-awaited"):
        yield _at_most(1, (scenario, KIEL), (scenario, FLOOR), "cpu_us", 2)
    for scenario in ("consume-6", "consume-1", "consume-kib", "small-batches", "small-kib", "json", "produce-many"):
        yield _faster(2, scenario, 1, ALL)
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        yield _faster(2, "codec-" + codec, 1, ALL)
    yield _faster(3, "produce-futures", 2, [AIOKAFKA])
    yield Goal(4, ("loop", KIEL), [], "delay_p99_ms", None, 5, " ms")
    yield Goal(4, ("loop", KIEL), [], "delay_max_ms", None, 20, " ms")
    yield _at_most(5, ("consume-6", KIEL), ("consume-6", CONFLUENT), "peak_mib", 1)
    yield _at_most(5, ("partitions-1000", KIEL), ("partitions-10", KIEL), "cpu_us", 1.5)
    yield _faster(6, "handle-waiting", 0.9, [BARE_LOOP])
    # (The bare loop keeps no order, so it isn't what bounds this.)
    in_order = SCENARIOS["zipf-waiting"]
    most = data.in_order(in_order.data, in_order.job["handler_ms"])
    yield Goal(6, (in_order.name, KIEL), [], "rate", round(0.9 * most), None, " records/s")
    for scenario in ("handle-nothing", "zipf-nothing"):
        yield _at_most(6, (scenario, KIEL), (scenario, BARE_LOOP), "cpu_us", 2)
    for size in TRANSACTION_SIZES:
        yield _faster(7, "transactions-%d" % size, 1.5, [CONFLUENT, AIOKAFKA])


GOALS = list(_goals())
FIGURES = {
    "rate": "throughput", "latency_ms": "p50 latency", "peak_mib": "peak memory", "cpu_us": "CPU time per record",
    "quiet_ms": "CPU time per second",
    "delay_p99_ms": "p99 event-loop lag", "delay_max_ms": "max event-loop lag",
}  # fmt: skip


def measured(goal, results):
    """The ratio or the figure that a goal bounds; None if not all of it was measured."""
    mine = over_rounds(results, goal.mine, goal.figure)
    if not goal.theirs:
        return mine
    theirs = [over_rounds(results, place, goal.figure) for place in goal.theirs]
    theirs = [each for each in theirs if each is not None]
    if mine is None or not theirs:
        return None
    return mine / (max(theirs) if goal.least else min(theirs))


def lines(results):
    """A line for each goal that was measured: the goal, what was measured, and whether it is met."""
    for goal in GOALS:
        value = measured(goal, results)
        if value is None:
            continue
        is_met = value >= goal.least if goal.least else value <= goal.most
        bound = "at least %g" % goal.least if goal.least else "at most %g" % goal.most
        yield "%d. %s: %s%s%s; measured %.2f: %s" % (
            goal.number, _what(goal), bound, goal.unit, _whose(goal), value, "met" if is_met else "NOT MET"
        )  # fmt: skip


def _what(goal):
    scenario, client = goal.mine
    return "%s, %s, %s" % (SCENARIOS[scenario].title, client, FIGURES[goal.figure])


def _whose(goal):
    if not goal.theirs:
        return ""
    if len(goal.theirs) > 1:
        return " the best of the others"
    ((scenario, client),) = goal.theirs
    return " that of " + (client if scenario == goal.mine[0] else SCENARIOS[scenario].title)
