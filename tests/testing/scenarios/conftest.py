import pytest

from kiel.protocol.coordinator import GROUP, TRANSACTION, GroupCoordinatorRequest
from kiel.testing import EmbeddedCluster
from kiel.testing.external_cluster import ExternalCluster
from tests.testing.scenarios.raw_requests import describe, repeat
from tests.testing.wire import Wire

BACKENDS = [pytest.param("embedded", marks=pytest.mark.embedded)]
BACKENDS.append(pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.slow]))


@pytest.fixture(autouse=True)
def wait_for_leave_responses(monkeypatch):
    """Scenarios rely on a closed member having left its group, even if the broker stalls."""
    monkeypatch.setattr("kiel.groups.base_state_machine.LEAVING_SECONDS", 60)


@pytest.fixture(params=BACKENDS)
def cluster(request):
    if request.param == "embedded":
        started = EmbeddedCluster()
    else:
        started = ExternalCluster(request.getfixturevalue("kafka").bootstrap, pytest.fail)
    with started:
        yield started


@pytest.fixture
def topic(cluster):
    name = cluster.unique_name("events")
    cluster.create_topic(name, 2)
    return name


@pytest.fixture
def group(cluster):
    return cluster.unique_name("readers")


@pytest.fixture
def wire(cluster, group):
    with Wire(cluster.brokers[0]) as wire:
        for key_type in GROUP, TRANSACTION:
            repeat(lambda: wire.ask(GroupCoordinatorRequest(coordinator_key=group, key_type=key_type), 2))
        repeat(lambda: describe(wire, group))
        yield wire
