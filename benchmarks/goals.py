"""What kiel is to reach, and whether it did in a run."""
import collections
import statistics

from benchmarks import data
from benchmarks.scenarios import (
    AIOKAFKA,
    BARE_LOOP,
    CONFLUENT,
    CONFLUENT_AIO,
    FLOOR,
    INSTALLED,
    KAFKA_PYTHON,
    KIEL,
    SCENARIOS,
    TRANSACTION_SIZES,
)

ALL = (CONFLUENT, INSTALLED, AIOKAFKA, KAFKA_PYTHON)
PEERS = (KIEL, CONFLUENT_AIO) + ALL
# What to compare in scenarios that are not about throughput
PACED_FIGURES = {"import": ("import_ms",), "loop": ("delay_p50_ms", "delay_p99_ms")}
PACED_FIGURES.update(dict.fromkeys(("echo", "delayed-latency", "produce-awaited"), ("latency_ms", "cpu_us")))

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
    for scenario in ("consume-1", "small-batches", "small-kib", "json", "produce-many"):
        yield _faster(2, scenario, 1, ALL)
    for scenario, factor in (("consume-6", 4), ("consume-kib", 1.5), ("batch-1", 2), ("delayed-produce", 2)):
        yield _faster(2, scenario, factor, [CONFLUENT])
    yield _at_most(2, ("delayed-latency", KIEL), ("delayed-latency", CONFLUENT), "latency_ms", 0.8)
    for scenario in SCENARIOS:
        if scenario.startswith(("delayed-consume", "tls-", "usual-json-")):
            yield _faster(2, scenario, 1, ALL)
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        yield _faster(2, "codec-" + codec, 1, ALL)
    yield _faster(3, "produce-futures", 2, [AIOKAFKA])
    yield Goal(4, ("loop", KIEL), [], "delay_p99_ms", None, 5, " ms")
    yield Goal(4, ("loop", KIEL), [], "delay_max_ms", None, 20, " ms")
    yield Goal(4, ("loop-batch-1", KIEL), [], "delay_p99_ms", None, 5, " ms")
    yield _at_most(5, ("import", KIEL), ("import", AIOKAFKA), "import_ms", 1.5)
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
    "quiet_ms": "CPU time per second", "import_ms": "import time",
    "delay_p50_ms": "p50 event-loop lag", "delay_p99_ms": "p99 event-loop lag", "delay_max_ms": "max event-loop lag",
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


def verdict(value, least, most):
    """Return the bound as text, and "met" or "NOT MET"."""
    bound, is_met = ("at most %g" % most, value <= most) if least is None else ("at least %g" % least, value >= least)
    return bound, "met" if is_met else "NOT MET"


def rows(results):
    """Yield (number, subject, goal, measured value, verdict) for each goal that was measured."""
    for goal in GOALS:
        value = measured(goal, results)
        if value is not None:
            bound, outcome = verdict(value, goal.least, goal.most)
            subject = "%s, %s" % (SCENARIOS[goal.mine[0]].title, FIGURES[goal.figure])
            yield goal.number, subject, bound + goal.unit + _whose(goal), "%.2f" % value, outcome


def lines(results):
    """A line for each goal that was measured: the goal, what was measured, and whether it is met."""
    return ["%d. %s: %s; measured %s: %s" % row for row in rows(results)]


def losses(results):
    """Yield (scenario, figure, best other client) wherever that client beats kiel."""
    for scenario in results:
        for figure in PACED_FIGURES.get(scenario, ("rate", "cpu_us", "quiet_ms")):
            values = {client: over_rounds(results, (scenario, client), figure) for client in PEERS}
            values = {client: value for client, value in values.items() if value is not None}
            if KIEL in values:
                best = (max if figure == "rate" else min)(values, key=values.get)
                if best != KIEL:
                    yield scenario, figure, best


def _whose(goal):
    if not goal.theirs:
        return ""
    if len(goal.theirs) > 1:
        return " the best of the others"
    ((scenario, client),) = goal.theirs
    return " that of " + (client if scenario == goal.mine[0] else SCENARIOS[scenario].title)
