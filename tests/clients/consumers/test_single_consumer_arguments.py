"""Validation of SingleConsumer's arguments."""

import pytest

from kiel import ConfigurationError, SingleConsumer
from tests.support.clients import consumer_of
from tests.support.group_scripts import append
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster


@pytest.mark.parametrize("numbers", [1, [], ["0"], [-1]])
def test_invalid_partitions_error_does_not_reveal_dict_keys(numbers):
    with pytest.raises(ConfigurationError, match="partitions") as raised:
        SingleConsumer(["localhost"], partitions={"misplaced secret": numbers})
    assert "secret" not in str(raised.value)


@on_loop()
def test_explicit_earliest_starts_at_the_beginning():
    with ScriptedCluster() as cluster:
        cluster.topics = {"t": {0: 1}}
        append(cluster, 0, 1, 2)
        consumer = yield consumer_of(cluster, auto_offset_reset="earliest")
        assert (yield consumer.consume("t")) == [1, 2]
        yield consumer.close()


@on_loop()
def test_earliest_does_not_warn_if_position_is_chosen(logbook):
    with ScriptedCluster() as cluster:
        cluster.topics = {topic: {0: 1} for topic in ("started", "sought", "determined")}
        consumer = yield consumer_of(cluster, auto_offset_reset="earliest")
        yield consumer.consume("started", SingleConsumer.END)
        consumer.seek("sought", 0, 0)
        yield consumer.determine_offsets("determined")
        for topic in cluster.topics:
            yield consumer.consume(topic)
        yield consumer.close()
    assert logbook.lines() == []
