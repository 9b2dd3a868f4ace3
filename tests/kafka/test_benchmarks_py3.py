"""benchmarks/ still measures, and shows what it has measured."""
import subprocess
import sys
import xml.etree.ElementTree

from benchmarks import goals, report
from tests.support.embedded import ROOT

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


def a_part(kafka, scenarios, clients):
    """The lines that a short run with few records prints."""
    part = ["--only", scenarios, "--clients", clients, "--rounds", "1", "--seconds", "0.05"]
    command = [sys.executable, "-m", "benchmarks", "--port", str(kafka.port(1)), "--records", "100000"] + part
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout.decode("utf-8").splitlines()


def test_a_part_of_it_runs(kafka):
    lines = a_part(kafka, "consume-1", "kiel,confluent-kafka")
    starts = [line.split("  ")[0] for line in lines[2:5]]
    assert starts == ["raw values, 1 partition", "kiel", "confluent-kafka"]
    assert lines[-1].startswith("2. ")


def test_handlers_are_measured(kafka):
    lines = a_part(kafka, "handle,zipf-nothing", "kiel,bare-loop,confluent-kafka")
    assert [line.split("  ")[0] for line in lines[2:15] if line] == [
        "100 ms handlers", "kiel", "bare-loop", "confluent-kafka",
        "no-op handlers", "kiel", "bare-loop", "confluent-kafka",
        "no-op handlers, Zipf keys", "kiel", "bare-loop",
    ]  # fmt: skip
    assert [line[:3] for line in lines[15:] if line] == ["6. "] * 3


def test_transactions_are_measured(kafka):
    lines = a_part(kafka, "transactions-10000", "kiel,confluent-kafka")
    starts = [line.split("  ")[0] for line in lines[2:5]]
    assert starts == ["transactions of 10,000", "kiel", "confluent-kafka"]
    assert lines[-1].startswith("7. ")


def test_goals():
    lines = list(goals.lines(RESULTS))
    assert [line.rsplit("; measured ", 1)[1] for line in lines] == [
        "0.80: NOT MET", "4.00: met", "4.00: met", "30.00: NOT MET", "0.56: met", "2.00: NOT MET", "600.00: met",
        "2.50: NOT MET",
    ]  # fmt: skip
    assert lines[0].startswith("1. idle group member, kiel") and "at most 0.5 times that of aiokafka" in lines[0]


def test_tables_and_plot(tmpdir):
    report.write({"machine": MACHINE, "results": RESULTS}, str(tmpdir))
    tables = tmpdir.join("measured.inc").read_text("utf-8").splitlines()
    (rates, costs) = [line.split() for line in tables if line.startswith("raw values, 6 partitions  ")][:2]
    assert rates[4:] == ["2,000,000", "600,000", "500,000", "200,000"]
    assert costs[4:] == ["0.50", "1.67", "2.00", "5.00"]
    rows = [" ".join(line.split()) for line in tables]
    assert "idle group member: CPU ms/s 2.00 2.50" in rows
    assert "no-op handlers: CPU µs 50.00 20.00" in rows
    picture = xml.etree.ElementTree.fromstring(tmpdir.join("measured.svg").read_text("utf-8"))
    assert len(picture.findall("{http://www.w3.org/2000/svg}rect")) == 5
