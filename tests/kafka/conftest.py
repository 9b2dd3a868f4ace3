import pytest

from kiel.protocol.conversation import Conversation
from tests.support import needs, secured
from tests.support.certificates import Authority


@pytest.fixture(scope="session", params=("4.4.0",) + secured.OLD)
def secured_kafka(request, tmpdir_factory):
    """A real broker with TLS, SASL and an authorizer, for all tests that want one: use topic names of your own."""
    needs.kafka(request.param)
    authority = Authority(str(tmpdir_factory.mktemp("certificates")))
    zookeeper = None
    if request.param in secured.OLD:
        zookeeper = request.getfixturevalue("running_zookeeper").address + "/secured"
    with secured.server(secured.Security(request.param, authority), zookeeper) as server:
        server.let_in()
        yield server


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
