"""The cluster's helpers check their arguments as the clients do."""

import pytest

import kiel


def test_helpers_select_serializer_by_topic(kiel_cluster):
    text = {"t": str}
    kiel_cluster.produce("t", "a", key=1, serializer=text, key_serializer={"t": None})
    assert [(each.key, each.value) for each in kiel_cluster.records("t", text, key_deserializer=text)] == [("1", "a")]
    assert kiel_cluster.values("t", str) == ["a"]
    with pytest.raises(kiel.ConfigurationError, match="no entry for topic other"):
        kiel_cluster.produce_many("other", ["a"], serializer=text)


def test_helpers_refuse_headers_that_are_not_pairs(kiel_cluster):
    with pytest.raises(kiel.ConfigurationError, match="list of pairs"):
        kiel_cluster.produce("t", 1, headers=("ab", "cd"))
