"""benchmarks/ still measures, and shows what it has measured."""

import os
import re
import sysconfig

import pytest

from benchmarks import goals, provenance, python_build, report, runner
from benchmarks.__main__ import main
from benchmarks.benchmark_broker import BenchmarkBroker
from benchmarks.figures import RUN_SECONDS
from benchmarks.rows import FEW_RUNS, MISSED_RATE, SHORT_RUNS
from benchmarks.scenarios import SCENARIOS
from benchmarks.tables import HEADLINES, headlines, rst
from tests.support import needs

pytestmark = pytest.mark.slow

MACHINE = {
    "date": "2026-12-01", "python": "3.15.0", "cores": 2, "kafka": "4.4.0", "kiel": "1.0", "records": "compiled",
    "others": {"aiokafka": "0.14.0"},
}  # fmt: skip


def measured(rate, **figures):
    """The results of five rounds: the median has these figures."""
    factors = 1.2, 1, 0.9, 1, 1
    return [dict(figures, rate=factor * rate, cpu_us=factor * 1e6 / rate, seconds=2) for factor in factors]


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
@pytest.mark.timeout(600)
def test_failed_scenario_keeps_the_other_results(tmpdir, monkeypatch, capsys):
    needs.kafka()
    monkeypatch.setitem(SCENARIOS, "consume-6", SCENARIOS["consume-6"]._replace(job={"work": "missing"}))
    path = str(tmpdir.join("results.json"))
    working = ["yield-grouped", "yield-managed", "until-closed-backlog", "live-500", "live-busy"]
    working += ["until-closed-live-500", "service-io", "service-txn", "produce-many", "import"]
    options = ["--smoke", "--clients", "kiel", "--only", ",".join(["consume-6"] + working), "--save", path]
    assert main(options) == 1
    assert capsys.readouterr().out.endswith("no result: consume-6, kiel\n")
    assert [name for name, clients in report.load(path)["results"].items() if clients["kiel"]] == working


@pytest.mark.release
def test_timeout_is_reported_but_is_no_error(kafka, monkeypatch, capsys):
    monkeypatch.setattr(runner, "LIMIT_SECONDS", 0)
    monkeypatch.setattr(runner, "SUITE_LIMIT_SECONDS", 0)
    assert main(["--smoke", "--clients", "kiel", "--only", "import,share_group", "--port", str(kafka.port(1))]) == 0
    assert capsys.readouterr().out.endswith("no result: import, kiel\nno result: share_group, kiel\n")


@pytest.mark.release
def test_live_traffic_rows_are_published(kafka, tmpdir):
    path = str(tmpdir.join("results.json"))
    options = ["--smoke", "--only", "live-500", "--save", path, "--port", str(kafka.port(1))]
    assert main(options) == 0
    saved = report.load(path)
    assert all(saved["results"]["live-500"].values())
    tables = "".join(rst(saved))
    assert tables.count("500 records/s (p99 ms)") == 1


@pytest.mark.release
@pytest.mark.timeout(600)
def test_cluster_rows_are_published(kafka, tmpdir):
    path = str(tmpdir.join("results.json"))
    assert main(["--smoke", "--only", "cluster-200", "--save", path, "--port", str(kafka.port(1))]) == 0
    saved = report.load(path)
    assert all(saved["results"]["cluster-200"].values())
    assert "Three brokers, 200 records/s (p50 ms)" in "".join(rst(saved))
    assert provenance.machine_of(saved, "cluster-200") == saved["machine"]


def test_default_run_is_as_long_as_the_published_ones(monkeypatch):
    monkeypatch.setattr(runner.admin, "topics_of", lambda port: ["bench-6-0-100-1000-None-1-0-True-False-0"])
    name = "until-closed-live-5000"
    job = runner.Runner(BenchmarkBroker({"plain": 1}), RUN_SECONDS)._job(SCENARIOS[name])
    saved = report.load(os.path.join(os.path.dirname(report.__file__), "results.json"))
    assert {round(run["seconds"]) for run in saved["results"][name]["kiel"]} == {job["seconds"]} == {20}


@pytest.mark.release
@pytest.mark.timeout(600)
def test_broker_fault_rows_are_published(kafka, tmpdir):
    path = str(tmpdir.join("results.json"))
    assert main(["--smoke", "--only", "broker_faults", "--save", path, "--port", str(kafka.port(1))]) == 0
    tables = "".join(rst(report.load(path)))
    assert tables.count("Dead host") == 2 and tables.count("Slow broker") == 2
    assert "host dies" in headlines(report.load(path))
    assert "kiel failed" not in tables


@pytest.mark.release
@pytest.mark.timeout(600)
def test_outage_recovery_rows_are_published(kafka, tmpdir):
    path = str(tmpdir.join("results.json"))
    assert main(["--smoke", "--only", "outage_recovery", "--save", path, "--port", str(kafka.port(1))]) == 0
    tables = "".join(rst(report.load(path)))
    assert tables.count("Produce and flush, 100 requests/s") == 1
    assert "kiel failed" not in tables


@pytest.mark.release
@pytest.mark.timeout(600)
def test_shop_rows_are_published(kafka, tmpdir):
    path = str(tmpdir.join("results.json"))
    assert main(["--smoke", "--only", "shop", "--save", path, "--port", str(kafka.port(1))]) == 0
    tables = "".join(rst(report.load(path)))
    for label in "CPU time per order", "CPU time per order at saturation", "Catch-up, ":
        assert label in tables


@pytest.mark.release
def test_avro_and_share_group_rows_are_published(kafka, tmpdir):
    path = str(tmpdir.join("results.json"))
    assert main(["--smoke", "--only", "avro,share_group", "--save", path, "--port", str(kafka.port(1))]) == 0
    tables = "".join(rst(report.load(path)))
    for label in "Produce dicts", "Consume pydantic models", "limit 10: throughput", "limit 100: CPU time per record":
        assert label in tables


def test_rerun_replaces_whole_scenarios_so_that_rounds_stay_paired(tmpdir):
    path = str(tmpdir.join("results.json"))
    report.save(path, MACHINE, RESULTS, {})
    report.save(path, MACHINE, {"quiet": {"kiel": [{"quiet_ms": 1}]}}, {})
    quiet = {"kiel": [{"quiet_ms": 1}]}
    assert report.load(path)["results"] == dict(RESULTS, quiet=quiet)


def publish(tmpdir, *runs, suites=None):
    """Save each (machine, results) and return the published README and tables."""
    path, readme = str(tmpdir.join("results.json")), tmpdir.join("README.md")
    readme.write("Before <!-- benchmark figures -->stale<!-- end of benchmark figures --> After")
    for machine, results in runs:
        report.save(path, machine, results, suites or {})
    report.publish(path, str(tmpdir), str(readme))
    return readme.read_text("utf-8"), " ".join(tmpdir.join("measured.inc").read_text("utf-8").split())


def test_publish_rewrites_the_readme_figures(tmpdir):
    results = dict(RESULTS, loop={"kiel": measured(1, delay_p99_ms=4), "aiokafka": [{"delay_p99_ms": 80}]})
    text, tables = publish(tmpdir, (MACHINE, results))
    assert text.startswith("Before") and text.endswith("After") and "stale" not in text
    assert "(ms) [1] | 4.0 | 80 |  |" in text and "[1] " + FEW_RUNS in text
    assert "(event-loop lag, p99) 4.0 80 0.050" in tables
    assert "Produce bursts of 1,000 8.0 4.0 2.0 (2.0–2.0)" in tables


def test_tie_is_published_only_if_the_rounds_disagree(tmpdir):
    mixed = {"kiel": measured(100), "aiokafka": measured(100)[::-1]}
    overlapping = {"kiel": measured(110), "aiokafka": measured(100)}
    results = {"yield-grouped": mixed, "yield-managed": overlapping, "service-batches": mixed}
    text, tables = publish(tmpdir, (MACHINE, results))
    assert "GroupedConsumer (records/s) 100 100 1.000 (0.83–1.2), tie Managed" in tables
    assert "ManagedConsumer (records/s) 110 100 1.1 (1.1–1.1) Grouped" in tables
    assert "| 10,000 | 10,000 (tie) |" in text
    assert "[" not in text + tables


def rounds(metric, *values):
    return [{metric: value} for value in values]


def comparison(label, ours, baseline_name, theirs, **others):
    row = dict(label=label, unit="s", is_published=True, value=ours, baseline_name=baseline_name, baseline=theirs)
    return dict(row, **others)


def test_readme_has_one_figure_per_client_and_cost(tmpdir):
    clients = {"kiel": [dict(cpu_us=80, latency_ms=2)] * 5, "aiokafka-min-bytes": [dict(cpu_us=20, latency_ms=12)] * 5}
    rows = [
        comparison(fault + ", longest wait", [seconds], "aiokafka", [40])
        for fault, seconds in (("Dead host", 30), ("Dead host with fast_failover", 8), ("Slow broker", 12))
    ]
    readme, _ = publish(tmpdir, (MACHINE, {"cluster-2000": clients}), suites={"broker_faults": {"rows": rows}})
    assert readme.count("\n|") == 4
    assert "2,000 records/s (µs) | 80 | 20 with `fetch_min_bytes` |  |" in readme
    assert "host dies (s) [1] | 30 | 40 |  |" in readme


def test_row_has_each_median_once_and_the_ratio_to_the_best_peer(tmpdir):
    clients = {
        "kiel": rounds("cpu_us", 10, 20, 30, 40, 50),
        "aiokafka": rounds("cpu_us", 20, 80, 90, 50, 60),
        "confluent-kafka": rounds("cpu_us", 8, 15, 10, 10, 25),
        "dispatch-floor": rounds("cpu_us", *[5] * 5),
    }
    _, tables = publish(tmpdir, (MACHINE, {"live-500": clients}))
    assert "kiel aiokafka confluent (blocking) floor ratio" in tables
    assert "(CPU µs/record) 30 60 10 5.0 3.0 (1.2–4.0) =" in tables
    assert tables.count(" 30 ") == 1
    readme, _ = publish(tmpdir, (MACHINE, {"service-batches": clients}))
    assert "| 30 | 60 | 10 (blocking) |" in readme


def test_live_ratio_compares_defaults_and_latency_follows_cpu_time(tmpdir):
    figures = {"kiel": (40, 12), "aiokafka": (200, 2), "aiokafka-min-bytes": (20, 15)}
    clients = {name: [dict(cpu_us=cpu, latency_ms=latency)] * 5 for name, (cpu, latency) in figures.items()}
    _, tables = publish(tmpdir, (MACHINE, {"cluster-500": clients, "cluster-2000": clients}))
    assert "(CPU µs/record) 40 200 20 0.20 (0.20–0.20) Three brokers, 500 records/s (p50 ms) 12 2.0 15 6.0" in tables


def test_suite_comparisons_with_one_label_share_a_row_and_its_note(tmpdir):
    note = "aiokafka failed 3 records."
    rows = [
        comparison("Dead host, longest wait", [30] * 5, "aiokafka", [60] * 5, note=note),
        comparison("Dead host, longest wait", [30] * 5, "confluent-kafka", [40] * 5, note=note),
        comparison("Failover", [9] * 5, "leader election", [8] * 5),
    ]
    readme, tables = publish(tmpdir, (MACHINE, {}), suites={"broker_faults": {"rows": rows}})
    assert "longest wait (s) [1] 30 60 40 0.75 (0.75–0.75) Failover (s) 9.0 (9.0–9.0) 8.0 =" in tables
    assert "(s) [1] | 30 | 60 | 40 |" in readme
    assert readme.count("[1] " + note) == tables.count("[1] " + note) == 1


def test_saved_results_have_every_headline_and_the_page_includes_every_table():
    saved = report.load(os.path.join(os.path.dirname(report.__file__), "results.json"))
    assert [label for label in HEADLINES.values() if label not in headlines(saved)] == []
    with open(os.path.join(report.DOCS, "performance.rst"), encoding="utf-8") as page:
        included = re.findall(r"\.\. begin (\S+)", page.read())
    assert sorted(included) == sorted(re.findall(r"\.\. begin (\S+)", "".join(rst(saved))))


def test_inconclusive_comparison_is_not_published(tmpdir):
    noisy = [1, 9, 10, 11, 120]
    clients = dict.fromkeys(["aiokafka", "aiokafka-min-bytes"], rounds("cpu_us", *noisy))
    clients["kiel"] = rounds("cpu_us", *[10] * 5)
    row = comparison("noisy suite", noisy, "aiokafka", [10] * 5)
    report.save(str(tmpdir.join("results.json")), MACHINE, {}, {"avro": {"rows": [row]}})
    readme, tables = publish(tmpdir, (MACHINE, {"cluster-2000": clients}))
    assert "2,000 records/s" not in readme + tables and "noisy suite" not in tables


def test_expected_spread_is_published(tmpdir):
    suite = {"rows": [comparison("recovery", [1, 10, 30], "aiokafka", [10] * 3, is_spread_expected=True)]}
    _, tables = publish(tmpdir, (MACHINE, {}), suites={"outage_recovery": suite})
    assert "recovery (s) 10 10 1.000 (0.10–3.0), inconclusive" in tables


@pytest.mark.parametrize("rate, is_marked", [(1960, False), (1600, True)])
def test_live_run_that_missed_its_rate_has_a_footnote(tmpdir, rate, is_marked):
    runs = [{"rate": rate, "cpu_us": 400, "latency_ms": 2, "seconds": 2}]
    for page in publish(tmpdir, (MACHINE, {"cluster-2000": {"kiel": runs}})):
        assert (MISSED_RATE in page) == is_marked


def test_each_table_has_the_notes_of_its_own_markers(tmpdir):
    short = {"service-io": {"kiel": [dict(run, seconds=1.9) for run in measured(100)]}}
    readme, tables = publish(tmpdir, (MACHINE, RESULTS), (dict(MACHINE, date="2026-12-02"), short))
    assert "1 ms [1] 10,000 (9,000–12,000)" in tables and "[1] " + SHORT_RUNS in tables
    for part in [readme] + tmpdir.join("measured.inc").read_text("utf-8").split(".. begin"):
        assert set(re.findall(r" \[(\d)\]", part)) == set(re.findall(r"\n\[(\d)\] ", part))


@pytest.mark.parametrize("option", ["--smoke", "--seconds=1"])
def test_short_runs_cannot_be_published(option, capsys):
    with pytest.raises(SystemExit):
        main(["--publish", "--save", "unused.json", option])
    assert "requires runs of at least 2 seconds" in capsys.readouterr().err


def test_each_table_states_its_version_once(tmpdir):
    rerun = {"partitions-10": RESULTS["partitions-10"]}
    _, tables = publish(tmpdir, (MACHINE, RESULTS), (dict(MACHINE, kiel="1.1"), rerun))
    parts = {part.split()[0]: part for part in tables.split(".. begin ")[1:]}
    assert "kiel" not in parts["machine"]
    assert parts["bulk"].count("kiel 1.0") == 1 and "[" not in parts["bulk"]
    assert "= Measured on 2026-12-01 with kiel 1.0." in parts["scaling"]
    assert "10 partitions (records/s) [1]" in parts["scaling"] and parts["scaling"].count("[1]") == 2
    assert "[1] Measured on 2026-12-01 with kiel 1.1." in parts["scaling"]


def test_older_rows_name_the_packages_that_have_changed(tmpdir):
    _, tables = publish(tmpdir, (MACHINE, RESULTS), (dict(MACHINE, others={"aiokafka": "0.15.0"}), {}))
    assert "= Measured on 2026-12-01 with kiel 1.0, aiokafka 0.14.0." in tables


def test_older_rows_are_not_attributed_to_a_later_cpu(tmpdir):
    _, tables = publish(tmpdir, (MACHINE, RESULTS), (dict(MACHINE, cpu="Z80"), {}))
    assert "2 cores (Z80)." in tables
    assert "= Measured on 2026-12-01 with kiel 1.0, on an unrecorded CPU model." in tables


def test_figures_from_an_unsupported_python_say_so(tmpdir):
    _, tables = publish(tmpdir, (dict(MACHINE, python="3.9.1"), RESULTS))
    assert "an earlier Python than kiel requires" in tables


def test_older_rows_are_not_attributed_to_a_later_run(tmpdir):
    later = dict(MACHINE, date="2026-12-02", python="3.15.1", build="PGO")
    reruns = [(later, {name: {"kiel": measured(100000)}}) for name in ("service-batches", "service-produce")]
    _, tables = publish(tmpdir, (MACHINE, RESULTS), *reruns)
    parts = {part.split()[0]: part for part in tables.split(".. begin ")[1:]}
    assert "Python 3.15.1 (PGO)" in parts["machine"] and "Measured on 2026-12-02" in parts["service-cpu"]
    assert "Measured on 2026-12-01" in parts["bulk"] and "Python 3.15.0 (build not recorded)" in parts["bulk"]
    # The rerun also removed this row's older confluent-kafka figure.
    assert "Produce bursts of 1,000 10 (9.0–12) =" in tables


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
        "2.0 (2.0–2.0): NOT MET", "0.80: NOT MET", "4.0 (4.0–4.0): met", "4.0 (4.0–4.0): met", "30 (30–30): NOT MET",
        "0.56 (0.56–0.56): met", "2.0 (2.0–2.0): NOT MET", "600 (540–720): met",
    ]  # fmt: skip
    assert lines[1].startswith("Idle group member, CPU") and "at most 0.5 times that of aiokafka" in lines[1]


@pytest.mark.parametrize(
    "rate, outcome",
    [
        (200, "2.0 (1.7–2.4): met"),
        (110, "1.1 (0.92–1.3), tie: tie"),
        (50, "0.50 (0.42–0.60): NOT MET"),
    ],
)
def test_goal_is_decided_only_if_all_rounds_agree(rate, outcome):
    ours = measured(rate)[::-1]
    results = {"produce-many": {"kiel": ours, "confluent-kafka": measured(100), "aiokafka": measured(10)}}
    (line,) = goals.lines(results)
    assert line.endswith("measured " + outcome)


def test_suite_marks_rows_from_a_single_run():
    rows = [
        {"label": "once", "value": [1], "baseline": [2], "unit": "s"},
        {"label": "distinct", "value": [1, 2, 3, 2, 2], "baseline": [2, 4, 5, 4, 4], "unit": "s"},
        {"label": "close", "value": [1, 2, 5, 2, 2], "baseline": [4] * 5, "unit": "s", "at_most": [4] * 5},
        {"label": "alone", "value": 1, "unit": "s", "at_most": 1},
    ]
    lines = report.suite_text({"title": "Stalls", "description": "", "rows": rows}).splitlines()[-5:]
    assert [" ".join(line.split()) for line in lines] == [
        "once 1.0 s 2.0 s 0.50 [1]",
        "distinct 2.0 s 4.0 s 0.50 (0.50–0.60)",
        "close 2.0 s 4.0 s 0.50 (0.25–1.2), tie at most 4.0 (4.0–4.0): tie",
        "alone 1.0 s [1] at most 1.0: met",
        "[1] " + FEW_RUNS,
    ]


def test_tables_have_figures_but_no_goals(tmpdir):
    row = {"label": "join", "value": 2, "unit": "s", "at_most": 1}
    suite = {"title": "Stalls", "description": "", "rows": [dict(row, is_published=True), dict(row, label="internal")]}
    saved = {"machine": MACHINE, "earlier": {}, "results": RESULTS, "suites": {"share_group": suite}}
    report.write(saved, str(tmpdir))
    text = tmpdir.join("measured.inc").read_text("utf-8")
    rows = [" ".join(line.split()) for line in text.splitlines()]
    assert "Consume 2,000,000 600,000 200,000 500,000 4.0 (4.0–4.0)" in rows
    assert "Produce bursts of 1,000 8.0 4.0 2.0 (2.0–2.0)" in rows
    assert "Idle group member (CPU ms/s) [1] 2.0 2.5 0.80" in rows
    assert "join (s) 2.0" in rows and "internal" not in text and "MET" not in text
    assert "at most 1.0: NOT MET" in report.suite_text(suite)
