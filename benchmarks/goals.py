"""What kiel is to reach, and whether it did in a run."""
import collections

from benchmarks import data, figures
from benchmarks.scenarios import (
    AIOKAFKA,
    BARE_LOOP,
    CONFLUENT,
    FLOOR,
    INSTALLED,
    KAFKA_PYTHON,
    KIEL,
    SCENARIOS,
)

ALL = (CONFLUENT, INSTALLED, AIOKAFKA, KAFKA_PYTHON)

# `mine` and each of `theirs` are a (scenario, client); without `theirs` the figure itself is bounded, in `unit`.
Goal = collections.namedtuple("Goal", ("mine", "theirs", "figure", "least", "most", "unit"))


def _faster(scenario, factor, others):
    """At least `factor` times as many records a second as the best of `others`."""
    return Goal((scenario, KIEL), [(scenario, other) for other in others], "rate", factor, None, " times")


def _at_most(scenario, figure, factor, other):
    return Goal((scenario, KIEL), [(scenario, other)], figure, None, factor, " times")


def _goals():
    for rate, factor in (10, 1), (200, 0.75), (500, 0.4), (2000, 0.25):
        yield _at_most("cluster-%d" % rate, "cpu_us", factor, AIOKAFKA)
    for scenario in "cluster-500", "cluster-2000":
        yield Goal((scenario, KIEL), [], "latency_ms", None, 16, " ms")
        yield Goal((scenario, KIEL), [], "latency_p99_ms", None, 35, " ms")
    for scenario in "live-500", "live-5000":
        yield _at_most(scenario, "cpu_us", 0.75, AIOKAFKA)
    for name, factor, other in (
        ("batches", 0.8, CONFLUENT), ("iterate", 0.5, AIOKAFKA), ("process", 1.5, CONFLUENT),
        ("produce", 1.5, CONFLUENT), ("handlers", 0.6, AIOKAFKA), ("awaited", 0.75, AIOKAFKA), ("txn", 0.6, AIOKAFKA),
    ):  # fmt: skip
        yield _at_most("service-" + name, "cpu_us", factor, other)
    for scenario, figure, factor in (("echo", "latency_ms", 0.7), ("echo", "cpu_us", 0.7), ("quiet", "quiet_ms", 0.5)):
        yield _at_most(scenario, figure, factor, AIOKAFKA)
    yield _at_most("echo", "cpu_us", 2, FLOOR)
    for scenario, factor in (("consume-6", 4), ("consume-kib", 1.5), ("batch-1", 2), ("delayed-produce", 2)):
        yield _faster(scenario, factor, [CONFLUENT])
    yield _at_most("delayed-latency", "latency_ms", 0.8, CONFLUENT)
    for scenario in SCENARIOS:
        if scenario.startswith(("produce-many", "delayed-consume", "tls-", "usual-json-", "codec-")):
            yield _faster(scenario, 1, ALL)
    yield _faster("transactions-10000", 1.5, ALL)
    yield Goal(("loop", KIEL), [], "delay_p99_ms", None, 5, " ms")
    yield Goal(("loop", KIEL), [], "delay_max_ms", None, 20, " ms")
    yield _at_most("import", "import_ms", 1.5, AIOKAFKA)
    yield _at_most("consume-6", "peak_mib", 1, CONFLUENT)
    yield Goal(("partitions-1000", KIEL), [("partitions-10", KIEL)], "cpu_us", None, 1.5, " times")
    yield _faster("handle-waiting", 0.9, [BARE_LOOP])
    # (The bare loop keeps no order, so it isn't what bounds this.)
    in_order = SCENARIOS["zipf-waiting"]
    most = data.in_order(in_order.data, in_order.job["handler_ms"])
    yield Goal((in_order.name, KIEL), [], "rate", round(0.9 * most), None, " records/s")


GOALS = list(_goals())
FIGURES = {
    "rate": "throughput", "latency_ms": "p50 latency", "peak_mib": "peak memory", "cpu_us": "CPU time per record",
    "quiet_ms": "CPU time per second", "import_ms": "import time", "latency_p99_ms": "p99 latency",
    "delay_p99_ms": "p99 event-loop lag", "delay_max_ms": "max event-loop lag",
}  # fmt: skip


def _outcome(goal, results):
    """Return what was measured and the verdict as text, or None if a side was not measured."""
    mine = figures.of_scenario(results, *goal.mine, goal.figure)
    if mine is None:
        return None
    bound, is_minimum = goal.least or goal.most, goal.least is not None
    if not goal.theirs:
        # A limit on a maximum applies to the worst run.
        judged = figures.Figure([mine.high]) if goal.figure.endswith("_max_ms") else mine
        return "%s: %s" % (mine, figures.verdict(judged, figures.Figure([bound]), is_minimum))
    theirs = list(filter(None, [figures.of_scenario(results, *place, goal.figure) for place in goal.theirs]))
    if not theirs:
        return None
    choose = max if is_minimum else min
    ratio = figures.Ratio(mine, choose(theirs, key=lambda figure: figure.median))
    return "%s: %s" % (ratio, figures.verdict(ratio, figures.Figure([bound]), is_minimum))


def lines(results):
    """Yield a line for each goal that was measured. The verdict is "tie" if only some rounds meet it."""
    for goal in GOALS:
        outcome = _outcome(goal, results)
        if outcome is not None:
            bound = "at most %g" % goal.most if goal.least is None else "at least %g" % goal.least
            subject = "%s, %s" % (SCENARIOS[goal.mine[0]].title, FIGURES[goal.figure])
            yield "%s: %s%s%s; measured %s" % (subject, bound, goal.unit, _whose(goal), outcome)


def _whose(goal):
    if not goal.theirs:
        return ""
    if len(goal.theirs) > 1:
        return " the best of the others"
    ((scenario, client),) = goal.theirs
    return " that of " + (client if scenario == goal.mine[0] else SCENARIOS[scenario].title)
