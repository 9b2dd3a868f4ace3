"""Runs the examples in docs/schemas.rst."""

import pytest

from tests.docs import blocks

pytestmark = pytest.mark.slow


def test_schema_examples_round_trip_their_records(kiel_cluster, kiel_registry, capsys):
    code = "\n".join(blocks.python("docs/schemas.rst"))
    names = {}
    code = code.replace("localhost:9092", kiel_cluster.bootstrap).replace("http://localhost:8081", kiel_registry.url)
    # The later examples would replace the registry with one that does not exist.
    code = code.replace("registry = Registry(\n", "secured = Registry(\n")
    exec(code, names)
    assert capsys.readouterr().out == "ada lamp\n"
    kiel_cluster.delete_topic("orders")
    names["test_orders"](kiel_cluster, kiel_registry)
    paid = names["Paid"](1)
    refunded = names["Refunded"](1)
    kiel_cluster.produce_many("events", [paid, refunded], serializer=names["events"])
    assert kiel_cluster.values("events", names["events"]) == [paid, refunded]
    kiel_cluster.produce("refunds", refunded, serializer=names["refunds"])
    assert kiel_cluster.values("refunds", names["any_event"]) == [refunded]
