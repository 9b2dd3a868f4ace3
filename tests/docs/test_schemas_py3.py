"""Runs the examples in docs/schemas.rst."""
from tests.docs import blocks


def test_examples(kiel_cluster, kiel_registry, capsys):
    code, names = "\n".join(blocks.python("docs/schemas.rst")), {}
    code = code.replace("localhost:9092", kiel_cluster.bootstrap).replace("http://localhost:8081", kiel_registry.url)
    exec(code, names)
    assert capsys.readouterr().out == "ada lamp\n"
    kiel_cluster.delete_topic("orders")
    names["test_orders"](kiel_cluster, kiel_registry)
