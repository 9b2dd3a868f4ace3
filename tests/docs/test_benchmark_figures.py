"""How the benchmarks time a run and round, compare and summarize its figures."""

import os
import types

import pytest

from benchmarks import figures, meter, report, rows, summary, tables
from tests.docs import blocks


@pytest.mark.parametrize(
    "value, text",
    [(48.43, "48"), (1842275, "1,800,000"), (0.5, "0.50"), (9.96, "10"), (0, "0.0"), (-0.0321, "-0.032")],
)
def test_two_significant_digits(value, text):
    assert figures.two_digits(value) == text


@pytest.mark.parametrize(
    "ours, theirs, text",
    [
        pytest.param([220, 120, 230], [130, 70, 150], "1.7 (1.5–1.7)", id="machine drifts"),
        pytest.param([10, 20, 90], [20, 80, 100], "0.50 (0.25–0.90)", id="median of ratios"),
        pytest.param([2, 2, 2, 2, 0.9], [1] * 5, "2.0 (0.90–2.0), tie", id="one round disagrees"),
        pytest.param([1, 2, 3], [1, 1, 1], "2.0 (1.000–3.0), tie", id="range starts at 1"),
        pytest.param([1, 1, 1], [1, 2, 4], "0.50 (0.25–1.000), tie", id="range ends at 1"),
        pytest.param([103, 200, 300], [100] * 3, "2.0 (1.030–3.0)", id="rounding makes no tie"),
        pytest.param([2, 4, 100], [1, 2], "2.0 (2.0–2.0)", id="peer failed in last round"),
        pytest.param([2, 4], [1, 1], "2.0 (2.0–4.0)", id="median is a real round"),
        pytest.param([8, 140, 1200], [100] * 3, "1.4 (0.080–12), inconclusive", id="noise is no tie"),
        pytest.param([2, 3, 40], [1] * 3, "3.0 (2.0–40)", id="wide range with one winner"),
    ],
)
def test_ratio_compares_within_each_round(ours, theirs, text):
    assert str(figures.Ratio(figures.Figure(ours), figures.Figure(theirs))) == text


def summarize(key, samples, is_throughput=False):
    """Return the summary's lines for one workload, with {client: figure of each round}."""
    by_heading = {client: figures.Figure(each) for client, each in samples.items()}
    row = rows.Row(*key, by_heading, notes=[], is_throughput=is_throughput)
    text = summary.rst({key: row}).replace(summary.WORKLOADS[key], "Workload")
    return [line for line in text.splitlines() if line]


@pytest.mark.parametrize(
    "is_throughput, beaten, better",
    [(False, "high 20", "low 5.0"), (True, "low 5.0", "high 20")],
    ids=["cost", "throughput"],
)
def test_summary_lists_every_peer_under_its_outcome(is_throughput, beaten, better):
    samples = {"kiel": [10] * 5, "low": [5] * 5, "close": [9, 11, 11, 11, 11], "high": [20] * 5}
    assert summarize(("consume-6", "Consume"), samples, is_throughput) == [
        "**kiel is faster**",
        "- Workload: kiel 10; " + beaten,
        "**kiel ties**",
        "- Workload: kiel 10; close 11",
        "**kiel is slower**",
        "- Workload: kiel 10; " + better,
    ]


def test_summary_marks_estimates_and_omits_noise_and_baselines():
    samples = {"kiel": [10] * 3, "aiokafka": [5] * 3, "noisy": [1, 10, 100], "floor": [2] * 3, "kiel (pure)": [30] * 3}
    assert summarize(("consume-6", "Consume"), samples) == [
        "**kiel is slower**",
        "- Workload [1]: kiel 10; aiokafka 5.0",
        "[1] " + rows.FEW_RUNS,
    ]


def test_performance_page_opens_with_a_summary_of_every_workload():
    assert blocks.page("docs/performance.rst").split(".. begin ")[1].startswith("summary\n")
    saved = report.load(os.path.join(blocks.ROOT, "benchmarks", "results.json"))
    (text,) = [part for part in tables.rst(saved) if part.startswith(".. begin summary\n")]
    assert [label for label in summary.WORKLOADS.values() if label not in text] == []


def test_live_latency_excludes_the_warm_up(monkeypatch):
    now = 0
    clocks = dict.fromkeys(["perf_counter", "process_time", "monotonic"], lambda: now)
    monkeypatch.setattr(meter, "time", types.SimpleNamespace(**clocks))
    run = meter.Meter(1000, 2)
    for _ in run.passes():
        run.add_live([{"sent_at": -60}])
        now = 2
        assert not run.add_live([{"sent_at": 1.5}, {"sent_at": 1.75}, {"sent_at": 2}])
    assert (run.result()["latency_ms"], run.result()["latency_p99_ms"]) == (250, 500)


@pytest.mark.parametrize("total, passes", [(100000, 1), (500, 4)])
def test_run_lasts_its_full_time_whatever_the_topic_size(monkeypatch, total, passes):
    now = 0
    monkeypatch.setattr(meter, "time", types.SimpleNamespace(perf_counter=lambda: now, process_time=lambda: now / 2))
    run = meter.Meter(total, 2, warm_up=0.5)
    connections = 0
    for _ in run.passes():
        connections += 1
        now += 10  # Connecting is not timed.
        while run.add(100):
            now += 0.125
    assert run.result() == {"seconds": 2, "rate": 800, "cpu_us": 625}
    assert connections == passes


def test_topic_of_one_batch_is_an_error():
    run = meter.Meter(100, 2)
    with pytest.raises(ValueError, match="use more records"):
        for _ in run.passes():
            run.add(100)
