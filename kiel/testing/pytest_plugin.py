"""The fixture ``kiel_cluster``, which pytest finds by itself where kiel is installed."""
import pytest


def pytest_configure(config):
    config.addinivalue_line(
        "markers",
        "kiel_cluster(brokers=1, **options): EmbeddedCluster arguments for the kiel_cluster fixture",
    )


@pytest.fixture
def kiel_cluster(request):
    """A new single-broker EmbeddedCluster. Configure it with ``@pytest.mark.kiel_cluster(brokers=3)``."""
    from kiel.testing import EmbeddedCluster

    marker = request.node.get_closest_marker("kiel_cluster")
    with EmbeddedCluster(*(marker.args if marker else ()), **(marker.kwargs if marker else {})) as cluster:
        yield cluster
