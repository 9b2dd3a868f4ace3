"""The arguments and the prompt of ``kiel groups skip``. tests/coordination has its exchange with the members."""

import json

import pytest


@pytest.mark.parametrize("record", ["orders", "orders:0", "orders:0=-1", "orders:0=1,1=2", ":0=1", "a b:0=1"])
def test_malformed_record_is_refused(kiel_cluster, kiel_cli, record):
    status, out, err = kiel_cli(kiel_cluster, "groups", "skip", "billing", record)
    assert (status, out) == (1, "") and ("TOPIC:PARTITION=OFFSET" in err or "a b" in err)


@pytest.mark.parametrize("record", ["nowhere:0=0", "orders:7=0", "orders:0=5"])
def test_missing_record_is_refused(kiel_cluster, kiel_cli, record):
    kiel_cluster.create_topic("orders")
    status, out, err = kiel_cli(kiel_cluster, "groups", "skip", "billing", record, "--yes")
    assert (status, out) == (1, "") and record.partition(":")[0] in err


def test_record_is_printed_for_a_restore_before_the_prompt(kiel_cluster, kiel_cli):
    kiel_cluster.create_topic("orders")
    kiel_cluster.produce("orders", b"\xff", key="ann", headers=[("via", b"web")], serializer=bytes)
    status, out, err = kiel_cli(kiel_cluster, "groups", "skip", "billing", "orders:0=0")
    assert status == 1 and "pass --yes" in err and json.loads(out)["offset"] == 0
    assert kiel_cli(kiel_cluster, "produce", "orders", "--restore", data=out.encode())[0] == 0
    first, copy = kiel_cluster.records("orders", deserializer=bytes)
    assert copy._replace(offset=0) == first


@pytest.mark.parametrize("offsets, error", [("9-3", "ends before it begins"), ("0-100000", "at most 100000 offsets")])
def test_invalid_range_is_refused(kiel_cluster, kiel_cli, offsets, error):
    status, out, err = kiel_cli(kiel_cluster, "groups", "skip", "billing", "orders:0=" + offsets)
    assert (status, out) == (1, "") and error in err
