"""A failed connect() reaches the application without the frames of the coroutines in between."""

import os
import traceback

import pytest

import kiel
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker

PACKAGE = os.path.dirname(kiel.__file__) + os.sep


@pytest.mark.parametrize(
    "create",
    [kiel.Producer, kiel.SingleConsumer, lambda brokers: kiel.ManagedConsumer(brokers, "g", ["t"])],
    ids=["producer", "single", "managed"],
)
@on_loop()
def test_refused_connection_shows_only_the_attempt_and_the_refresh(create, logbook):
    with ScriptedBroker() as broker:
        broker.down()
        client = create(broker.address)
        with pytest.raises(kiel.NoBrokersError, match="refused") as raised:
            yield client.connect()
        yield client.close()
    logbook.expect("no broker could be reached")
    frames = traceback.extract_tb(raised.value.__traceback__)
    assert [frame.name for frame in frames if frame.filename.startswith(PACKAGE)] == ["_connect_after", "_refresh"]
