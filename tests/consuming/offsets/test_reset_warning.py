"""The warning for a position beyond the log end offset, as after an unclean leader election."""

import pytest

import kiel
from tests.support.loop import on_loop


@pytest.mark.parametrize(
    "policy, delivered, text",
    [
        ("earliest", [0, 1, 2, 3, 4], "earliest offset, 0, which redelivers up to 7 records"),
        ("latest", [], "latest offset, 5, which moves back 2 offsets"),
        ("nearest", [], "nearest offset, 5, which moves back 2 offsets"),
    ],
)
@on_loop()
def test_backward_reset_reports_its_direction_and_distance(kiel_cluster, logbook, policy, delivered, text):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", range(5))
    consumer = kiel.SingleConsumer(kiel_cluster.brokers, out_of_range_reset=policy)
    yield consumer.connect()
    consumer.seek("t", 0, 7)
    values = yield consumer.consume("t", timeout_ms=3000)
    assert consumer.metrics()["expired"] == {"t": 0}
    yield consumer.close()
    assert values == delivered
    (warning,) = logbook.expect("t[0]: offset 7 is out of range; resetting to the " + text)
    assert "expired" not in warning and "Set out_of_range_reset" not in warning
    assert ('"earliest" would not skip them' in warning) == (policy != "earliest")
