import pytest

from tests.support.embedded import embedded_cluster


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("orders")
        yield cluster


@pytest.fixture(autouse=True)
def allow_outage_warnings(logbook):
    yield
    logbook.allow("no broker could be reached")
