"""``kiel replay --dry-run`` counts the selected dead letters by error type."""

import json

import pytest

from kiel.cli.commands import output

DLQ = "dlq.shop.orders"
START = 1700000000000


@pytest.fixture
def dry_run(kiel_cluster, kiel_cli):
    kiel_cluster.create_topic(DLQ, 2)
    letters = [(0, 5, b"KeyError"), (1, 2, b"KeyError"), (1, 9, b"KeyError"), (0, 3, b"\x1b[2J\n\xff"), (0, 4, None)]
    for partition, second, error in letters:
        headers = {"__dlq.errors.topic": b"orders", "__dlq.errors.partition": b"0", "__dlq.errors.offset": b"7"}
        headers.update({"kiel.error.type": error, "source": b"web" if partition else b"app"})
        options = dict(key="h-%d" % second, partition=partition, timestamp=START + 1000 * second, headers=headers)
        kiel_cluster.produce(DLQ, "value", **options)

    def run(*flags):
        status, out, err = kiel_cli(kiel_cluster, "replay", DLQ, "--dry-run", *flags)
        assert (status, err) == (0, "")
        return out

    return run


def at(second):
    return output.time_text(START + 1000 * second, "seconds")


def test_table_has_a_row_per_error_type(dry_run):
    *table, summary = dry_run().splitlines()
    assert [line.split() for line in table] == [
        ["ERROR", "COUNT", "FIRST", "LAST", "EXAMPLE"],
        ["KeyError", "3", at(2), at(9), "1=0"],
        ["-", "1", at(4), at(4), "0=2"],
        [r"\x1b[2J\n\xff", "1", at(3), at(3), "0=1"],
    ]
    assert summary == DLQ + ": 5 records would be replayed to retry.shop.orders.0s"


def test_only_selected_records_are_counted(dry_run):
    summary = json.loads(dry_run("--json", "--match-header", "source=web", "--match-key", "h-9", "--match-key", "h-5"))
    time = START + 9000
    assert summary["errors"] == [
        {"type": "KeyError", "records": 1, "first_timestamp": time, "last_timestamp": time, "partition": 1, "offset": 1}
    ]
    assert dry_run("--match-key", "h").startswith(DLQ + ": 0 records would be replayed")
