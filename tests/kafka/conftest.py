import pytest

from kiel.protocol.conversation import Conversation


@pytest.fixture(autouse=True)
def strict_decoding(monkeypatch):
    """Apache Kafka sends nothing after a response's last field, so such bytes mean that kiel's definition is wrong."""
    monkeypatch.setattr(Conversation, "is_strict", True)


@pytest.fixture
def topic(kafka, request):
    """A topic of the test's own."""
    name = request.node.name.replace("[", "-").rstrip("]")
    kafka.create_topic(name)
    return name


@pytest.fixture
def broker_outage(logbook):
    """Allow the warnings that depend only on how long a stopped broker stays down."""
    yield
    for text in "no broker could be reached", "its partitions are stalled", "the partition is stalled":
        logbook.allow(text)
