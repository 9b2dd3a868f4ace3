"""How the benchmarks time a run and round its figures."""

import types

import pytest

from benchmarks import figures, meter


@pytest.mark.parametrize(
    "value, text",
    [(48.43, "48"), (1842275, "1,800,000"), (0.5, "0.50"), (9.96, "10"), (0, "0.0"), (-0.0321, "-0.032")],
)
def test_two_significant_digits(value, text):
    assert figures.two_digits(value) == text


def test_ranges_that_touch_when_rounded_are_a_tie():
    assert figures.comparison(figures.Figure.of([90, 101]), figures.Figure.of([104, 120])) == "tie"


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
