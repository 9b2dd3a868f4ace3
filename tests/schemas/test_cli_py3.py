"""``kiel produce`` and ``kiel consume`` with --schema-registry."""
import json

import pytest

from kiel.testing import EmbeddedRegistry
from tests.support import commands
from tests.support.schemas import TIMESTAMP, record

MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}
SCHEMAS = {
    "order.avsc": record("Order", id="int", at=TIMESTAMP, raw="bytes", price=["null", MONEY]),
    "order.json": {"properties": {"id": {"type": "integer"}}},
}
VALUE = {"id": 7, "at": "2024-05-06T12:00:00+00:00", "raw": "/w==", "price": "1.50"}


@pytest.mark.parametrize("name", sorted(SCHEMAS))
def test_round_trip_reports_invalid_records(kiel_cluster, tmp_path, name):
    def run(command, *arguments):
        line = commands.line_of(kiel_cluster, command, "orders", *arguments, "--schema-registry", server.url)
        return commands.run(tmp_path, line + ["--schema-keys"], KIEL_REGISTRY_AUTH="ada:a:b")

    kiel_cluster.create_topic("orders")
    kiel_cluster.produce("orders", "plain JSON")
    (tmp_path / name).write_text(json.dumps(SCHEMAS[name]))
    (tmp_path / "in.jsonl").write_text("\n".join(json.dumps(dict(VALUE, id=each)) for each in (7, "x", 8)))
    with EmbeddedRegistry(auth=("ada", "a:b")) as server:
        server.register("orders-key", '"string"')
        status, _, errors = run("produce", tmp_path / "in.jsonl", "--key", "id", "--schema-file", tmp_path / name)
        assert status == 1 and "line 2" in errors and "orders-value: field id" in errors
        bounds = "--from=beginning", "--until=end"
        status, out, errors = run("consume", *bounds, "--where=id=7", "--format=[{key},{value}]")
    assert json.loads(out) == ["7", VALUE]
    assert status == 1 and "offset 0" in errors and "no valid schema id" in errors
