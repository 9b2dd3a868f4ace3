"""benchmarks/ still measures, and shows what it has measured."""
import xml.etree.ElementTree

import pytest

from benchmarks import goals, report
from benchmarks.__main__ import main
from benchmarks.scenarios import SCENARIOS
from tests.support import needs

MACHINE = {
    "date": "2026-12-01", "python": "3.13.0", "cores": 2, "kafka": "4.4.0", "kiel": "1.0", "records": "compiled",
    "others": {"aiokafka": "0.14.0"},
}  # fmt: skip


def measured(rate, **figures):
    """The results of three rounds: the middle one has these figures."""
    return [dict(figures, rate=factor * rate, cpu_us=factor * 1e6 / rate) for factor in (3, 1, 0.5)]


RESULTS = {
    "consume-6": {
        "kiel": measured(2000000, peak_mib=50), "kiel-pure": measured(600000, peak_mib=50),
        "confluent-kafka": measured(500000, peak_mib=90), "aiokafka": measured(200000, peak_mib=80),
    },
    "quiet": {"kiel": [{"quiet_ms": 2}], "aiokafka": [{"quiet_ms": 2.5}]},
    "loop": {"kiel": measured(1000000, delay_p50_ms=1, delay_p99_ms=4, delay_max_ms=30)},
    "handle-nothing": {"kiel": measured(20000), "bare-loop": measured(50000)},
    "zipf-waiting": {"kiel": measured(600), "bare-loop": measured(9000)},
    "partitions-10": {"kiel": measured(1000000)},
    "partitions-1000": {"kiel": measured(500000)},
}  # fmt: skip


@pytest.mark.slow
def test_failed_scenario_keeps_the_other_results(tmpdir, monkeypatch, capsys):
    needs.kafka()
    monkeypatch.setitem(SCENARIOS, "consume-6", SCENARIOS["consume-6"]._replace(job={"work": "missing"}))
    path, working = str(tmpdir.join("results.json")), ["consume-1", "produce-futures", "transactions-1"]
    options = ["--smoke", "--clients", "kiel", "--only", ",".join(["consume-6"] + working), "--save", path]
    assert main(options) == 1
    assert capsys.readouterr().out.endswith("no result: consume-6, kiel\n")
    assert [name for name, clients in report.load(path)["results"].items() if clients["kiel"]] == working


def test_rerun_replaces_only_its_own_results(tmpdir):
    path = str(tmpdir.join("results.json"))
    report.save(path, MACHINE, RESULTS, {})
    report.save(path, MACHINE, {"quiet": {"kiel": [{"quiet_ms": 1}]}}, {})
    quiet = {"kiel": [{"quiet_ms": 1}], "aiokafka": [{"quiet_ms": 2.5}]}
    assert report.load(path)["results"] == dict(RESULTS, quiet=quiet)


def test_publish_rewrites_the_readme_figures(tmpdir):
    path, readme = str(tmpdir.join("results.json")), tmpdir.join("README.md")
    readme.write("Before\n<!-- benchmark figures -->\nstale\n<!-- end of benchmark figures -->\nAfter")
    report.save(path, MACHINE, RESULTS, {})
    report.publish(path, str(tmpdir), str(readme))
    text = readme.read()
    assert text.startswith("Before") and text.endswith("After") and "stale" not in text
    assert "| 2,000,000 | 500,000 | 200,000 |" in text


def test_losses_name_the_best_other_client():
    results = dict(RESULTS, json={"kiel": measured(100), "aiokafka": measured(200), "confluent-kafka": measured(150)})
    assert list(goals.losses(results)) == [("json", "rate", "aiokafka"), ("json", "cpu_us", "aiokafka")]


def test_goals():
    lines = list(goals.lines(RESULTS))
    assert [line.rsplit("; measured ", 1)[1] for line in lines] == [
        "0.80: NOT MET", "4.00: met", "4.00: met", "30.00: NOT MET", "0.56: met", "2.00: NOT MET", "600.00: met",
        "2.50: NOT MET",
    ]  # fmt: skip
    assert lines[0].startswith("1. idle group member, CPU") and "at most 0.5 times that of aiokafka" in lines[0]


def test_tables_and_plot(tmpdir):
    suite = {"title": "Stalls", "description": "", "rows": [{"label": "join", "value": 2, "unit": "s", "at_most": 1}]}
    report.write({"machine": MACHINE, "results": RESULTS, "suites": {"stalls": suite}}, str(tmpdir))
    tables = tmpdir.join("measured.inc").read_text("utf-8").splitlines()
    (rates, costs) = [line.split() for line in tables if line.startswith("raw values, 6 partitions  ")][:2]
    assert rates[4:] == ["2,000,000", "600,000", "500,000", "200,000"]
    assert costs[4:] == ["0.50", "1.67", "2.00", "5.00"]
    rows = [" ".join(line.split()) for line in tables]
    assert "idle group member: CPU ms/s 2.00 2.50" in rows
    assert "no-op handlers: CPU µs 50.00 20.00" in rows
    assert "join 2 s at most 1: NOT MET" in rows
    picture = xml.etree.ElementTree.fromstring(tmpdir.join("measured.svg").read_text("utf-8"))
    assert len(picture.findall("{http://www.w3.org/2000/svg}rect")) == 5
