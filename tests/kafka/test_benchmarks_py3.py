"""benchmarks/ still measures, and shows what it has measured."""

import sysconfig

import pytest

from benchmarks import goals, python_build, report, runner
from benchmarks.__main__ import main
from benchmarks.scenarios import SCENARIOS
from tests.support import needs

pytestmark = pytest.mark.slow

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
    "service-produce": {"kiel": measured(125000), "confluent-kafka": measured(250000)},
    "zipf-waiting": {"kiel": measured(600)},
    "partitions-10": {"kiel": measured(1000000)},
    "partitions-1000": {"kiel": measured(500000)},
}  # fmt: skip


@pytest.mark.release
def test_failed_scenario_keeps_the_other_results(tmpdir, monkeypatch, capsys):
    needs.kafka()
    monkeypatch.setitem(SCENARIOS, "consume-6", SCENARIOS["consume-6"]._replace(job={"work": "missing"}))
    path, working = str(tmpdir.join("results.json")), ["service-io", "service-txn", "produce-many"]
    options = ["--smoke", "--clients", "kiel", "--only", ",".join(["consume-6"] + working), "--save", path]
    assert main(options) == 1
    assert capsys.readouterr().out.endswith("no result: consume-6, kiel\n")
    assert [name for name, clients in report.load(path)["results"].items() if clients["kiel"]] == working


@pytest.mark.release
def test_timeout_is_reported_but_is_no_error(monkeypatch, capsys):
    needs.kafka()
    monkeypatch.setattr(runner, "LIMIT_SECONDS", 0)
    monkeypatch.setattr(runner, "SUITE_LIMIT_SECONDS", 0)
    assert main(["--smoke", "--clients", "kiel", "--only", "import,share_group"]) == 0
    assert capsys.readouterr().out.endswith("no result: import, kiel\nno result: share_group, kiel\n")


def test_avro_and_share_group_rows_are_published(tmpdir):
    needs.kafka()
    path = str(tmpdir.join("results.json"))
    assert main(["--smoke", "--only", "avro,share_group", "--save", path]) == 0
    tables = "".join(report.rst(report.load(path)))
    for label in "Produce dicts", "Consume pydantic models", "limit 10: throughput", "limit 100: CPU time per record":
        assert label in tables


def test_rerun_replaces_only_its_own_results(tmpdir):
    path = str(tmpdir.join("results.json"))
    report.save(path, MACHINE, RESULTS, {})
    report.save(path, MACHINE, {"quiet": {"kiel": [{"quiet_ms": 1}]}}, {})
    quiet = {"kiel": [{"quiet_ms": 1}], "aiokafka": [{"quiet_ms": 2.5}]}
    assert report.load(path)["results"] == dict(RESULTS, quiet=quiet)


def publish(tmpdir, *runs):
    """Save each (machine, results) and return the published README and tables."""
    path, readme = str(tmpdir.join("results.json")), tmpdir.join("README.md")
    readme.write("Before <!-- benchmark lag -->stale<!-- end of benchmark lag --> After")
    for machine, results in runs:
        report.save(path, machine, results, {})
    report.publish(path, str(tmpdir), str(readme))
    return readme.read_text("utf-8"), " ".join(tmpdir.join("measured.inc").read_text("utf-8").split())


def test_publish_rewrites_the_readme_figures(tmpdir):
    results = dict(RESULTS, loop={"kiel": measured(1, delay_p99_ms=4), "aiokafka": [{"delay_p99_ms": 80}]})
    text, tables = publish(tmpdir, (MACHINE, results))
    assert text.startswith("Before") and text.endswith("After") and "stale" not in text
    assert "p99 lag is 4.0 ms with kiel and 80.0† ms with aiokafka." in text
    assert "Produce bursts of 1,000 8.00 4.00" in tables and report.LEGEND in tables


def test_older_rows_are_not_attributed_to_a_later_run(tmpdir):
    later = dict(MACHINE, date="2026-12-02", python="3.14.0", build="PGO")
    reruns = [(later, {name: {"kiel": measured(100000)}}) for name in ("service-batches", "service-produce")]
    _, tables = publish(tmpdir, (MACHINE, RESULTS), *reruns)
    new, old = tables.split("Measured on 2026-12-02")[1].split("Rows marked [1] were measured on 2026-12-01")
    assert "Python 3.14.0 (PGO)" in new and "Python 3.13.0 (build not recorded)" in old
    assert "Consume [1] 2,000,000" in tables
    # The rerun also removed this row's older confluent-kafka figure.
    assert "Produce bursts of 1,000 10.00 =" in tables


@pytest.mark.parametrize(
    "arguments, ending", [("'--with-lto' '--enable-optimizations'", ", PGO, LTO"), ("", ", no PGO"), (None, ", no PGO")]
)
def test_python_build_is_recorded(monkeypatch, arguments, ending):
    monkeypatch.setitem(sysconfig.get_config_vars(), "CONFIG_ARGS", arguments)
    assert report.machine()["build"].endswith(ending)
    assert python_build.is_optimized() == bool(arguments)


def test_goals():
    lines = list(goals.lines(RESULTS))
    assert [line.rsplit("; measured ", 1)[1] for line in lines] == [
        "2.00: NOT MET", "0.80: NOT MET", "4.00: met", "4.00: met", "30.00: NOT MET", "0.56: met", "2.00: NOT MET",
        "600.00: met",
    ]  # fmt: skip
    assert lines[1].startswith("Idle group member, CPU") and "at most 0.5 times that of aiokafka" in lines[1]


def test_suite_marks_rows_from_a_single_run():
    rows = [
        {"label": "once", "value": 1, "baseline": 2, "unit": "s", "runs": 1},
        {"label": "twice", "value": 1, "baseline": 2, "unit": "s", "runs": 2},
        {"label": "alone", "value": 1, "unit": "s", "at_most": 1},
    ]
    lines = report.suite_text({"title": "Stalls", "description": "", "rows": rows}).splitlines()[-3:]
    assert [" ".join(line.split()) for line in lines] == [
        "once 1 s† 2 s† 0.50†",
        "twice 1 s 2 s 0.50",
        "alone 1 s at most 1: met",
    ]


def test_tables_have_figures_but_no_goals(tmpdir):
    row = {"label": "join", "value": 2, "unit": "s", "at_most": 1}
    suite = {"title": "Stalls", "description": "", "rows": [dict(row, is_published=True), dict(row, label="internal")]}
    saved = {"machine": MACHINE, "earlier": {}, "results": RESULTS, "suites": {"share_group": suite}}
    report.write(saved, str(tmpdir))
    text = tmpdir.join("measured.inc").read_text("utf-8")
    rows = [" ".join(line.split()) for line in text.splitlines()]
    assert "Consume 2,000,000 600,000 200,000 500,000" in rows
    assert "Produce bursts of 1,000 8.00 4.00" in rows
    assert "Idle group member (CPU ms/s) 2.00† 2.50†" in rows
    assert "join 2 s" in rows and "internal" not in text and "MET" not in text
    assert "at most 1: NOT MET" in report.suite_text(suite)
