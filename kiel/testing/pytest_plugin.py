"""The fixtures ``kiel_cluster``, ``kiel_registry`` and ``kiel_zookeeper``. Installing kiel registers them."""
from collections.abc import Mapping

import pytest


def pytest_addoption(parser):
    parser.getgroup("kiel").addoption(
        "--kiel-brokers",
        metavar="HOST:PORT[,...]",
        help="run kiel_cluster tests against this Kafka cluster, skipping those that inject faults",
    )
    parser.addini("kiel_broker_configs", "broker configs of kiel_cluster, one NAME=VALUE per line", type="linelist")


def pytest_configure(config):
    config.addinivalue_line(
        "markers",
        "kiel_cluster(brokers=1, **options): EmbeddedCluster arguments for the kiel_cluster fixture",
    )


@pytest.fixture
def kiel_cluster(request):
    """A new single-broker EmbeddedCluster. Configure it with ``@pytest.mark.kiel_cluster(brokers=3)``.

    With ``--kiel-brokers``, it has the same helpers for that cluster.
    """
    from kiel.testing import EmbeddedCluster
    from kiel.testing.external_cluster import ExternalCluster

    marker = request.node.get_closest_marker("kiel_cluster")
    args, options = (marker.args, marker.kwargs) if marker else ((), {})
    options = dict(options, configs=_broker_configs(request))
    addresses = request.config.getoption("kiel_brokers")
    if addresses is None:
        with EmbeddedCluster(*args, **options) as cluster:
            yield cluster
        return
    with ExternalCluster(addresses, pytest.skip, options["configs"]) as cluster:
        needed = args[0] if args else options.get("brokers", 1)
        if needed > len(cluster.brokers):
            pytest.skip("the test needs %d brokers, but the cluster has %d" % (needed, len(cluster.brokers)))
        yield cluster


def _broker_configs(request):
    """Merge the configs of the ini file and of the test's markers. The closest marker takes precedence."""
    from kiel.testing.state import broker_configs

    configs = broker_configs.parse_assignments(request.config.getini("kiel_broker_configs"), "kiel_broker_configs")
    for marker in reversed(list(request.node.iter_markers("kiel_cluster"))):
        own = marker.kwargs.get("configs") or {}
        if not isinstance(own, Mapping):
            return own  # The cluster rejects it.
        if "group_rebalance_delay_ms" in marker.kwargs:
            configs.pop("group.initial.rebalance.delay.ms", None)
        configs.update(own)
    return configs


@pytest.fixture
def kiel_registry():
    """A new EmbeddedRegistry."""
    from kiel.testing import EmbeddedRegistry

    with EmbeddedRegistry() as registry:
        yield registry


@pytest.fixture
def kiel_zookeeper():
    """A new EmbeddedZooKeeper."""
    from kiel.testing import EmbeddedZooKeeper

    with EmbeddedZooKeeper() as zookeeper:
        yield zookeeper
