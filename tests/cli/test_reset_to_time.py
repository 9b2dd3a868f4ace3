"""``kiel groups reset --to TIME`` rewinds, and skips unhandled records only on request."""

import json
import time

import pytest

HOUR_MS = 3600 * 1000


@pytest.fixture
def reset(kiel_cluster, kiel_cli):
    """Each partition has records that are 3, 2 and 0 hours old. Partition 0 has caught up, and 1 has handled one."""
    kiel_cluster.create_topic("orders", 2)
    now = int(time.time() * 1000)
    for partition in 0, 1:
        for age in 3, 2, 0:
            kiel_cluster.produce("orders", age, partition=partition, timestamp=now - age * HOUR_MS)

    def run(line):
        status, out, err = kiel_cli(kiel_cluster, "groups", "reset", "billing", *line.split(), "--yes", "--json")
        assert status == 0, err
        return json.loads(out), err

    run("--offsets orders:0=3,1=1")
    return run


def committed(reset):
    return reset("--by 0 --dry-run")[0]["orders"]


def test_partition_that_is_behind_the_time_stays(reset):
    changed, err = reset("--to 1h")
    assert changed == {"orders": {"0": 2}}
    assert "orders[1] by 1" in err and "--allow-skip" in err
    assert committed(reset) == {"0": 2, "1": 1}


def test_nothing_changes_if_every_partition_is_behind(reset):
    changed, err = reset("--to 1h --partition 1")
    assert changed == {} and "orders[1] by 1" in err and "--offsets" not in err
    assert committed(reset) == {"0": 3, "1": 1}


@pytest.mark.parametrize("line, offset", [("--to 1h --allow-skip", 2), ("--to end", 3), ("--to 2", 2)])
def test_skipping_must_be_asked_for(reset, line, offset):
    assert "behind" not in reset(line)[1]
    assert committed(reset) == {"0": offset, "1": offset}


@pytest.mark.parametrize("age, is_behind", [("4h", False), ("1s", True)])
def test_offset_of_a_deleted_record_moves_to_the_log_start(reset, kiel_cluster, age, is_behind):
    kiel_cluster.create_topic("refunds", 1)
    for _ in range(4):
        kiel_cluster.produce("refunds", 0, timestamp=int(time.time() * 1000) - HOUR_MS)
    reset("--offsets refunds:0=1")
    kiel_cluster.delete_records("refunds", 0, 2)
    changed, err = reset("--topic refunds --to " + age)
    assert changed == {"refunds": {"0": 2}}
    assert ("refunds[0] by 2" in err, "behind" in err) == (is_behind, is_behind)
