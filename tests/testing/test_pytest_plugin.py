import pytest

from kiel.testing import EmbeddedCluster
from tests.support.embedded import ROOT

pytest_plugins = "pytester"

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

SUITE = """
    import socket

    import pytest

    def test_one_broker(kiel_cluster):
        host, port = kiel_cluster.bootstrap.split(":")
        socket.create_connection((host, int(port))).close()
        kiel_cluster.create_topic("events")

    def test_each_test_has_a_cluster_of_its_own(kiel_cluster):
        kiel_cluster.create_topic("events")

    @pytest.mark.kiel_cluster(brokers=3)
    def test_three_brokers(kiel_cluster):
        assert len(kiel_cluster.brokers) == 3

    @pytest.mark.kiel_cluster(brokers=0)
    def test_no_brokers(kiel_cluster):
        pass
"""


@pytest.fixture(autouse=True)
def plugin(testdir, pytestconfig, monkeypatch):
    """pytest finds the plugin by itself; where kiel isn't installed but runs from its sources, it is told."""
    options = "" if pytestconfig.pluginmanager.hasplugin("kiel") else "-p kiel.testing.pytest_plugin"
    monkeypatch.setenv("PYTEST_ADDOPTS", options)
    monkeypatch.setenv("PYTHONPATH", ROOT)
    testdir.makeini("[pytest]\naddopts = --strict-markers\n")


def test_the_fixture(testdir):
    testdir.makepyfile(SUITE)
    result = testdir.runpytest_subprocess("-v")
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(["*ConfigurationError: brokers *1000*"])


def test_the_fixture_and_its_marker_are_listed(testdir):
    testdir.runpytest_subprocess("--fixtures", "-v").stdout.fnmatch_lines(["kiel_cluster*"])
    testdir.runpytest_subprocess("--markers").stdout.fnmatch_lines(["@pytest.mark.kiel_cluster(brokers=1*"])


def test_kiel_brokers_skips_faults_and_deletes_only_its_own_topics(testdir):
    testdir.makepyfile(
        """
        import pytest

        @pytest.mark.parametrize("attempt", [1, 2])
        def test_helpers(kiel_cluster, attempt):
            kiel_cluster.create_topic("events")
            kiel_cluster.produce("existing", attempt)

        def test_fault(kiel_cluster):
            kiel_cluster.broker_down(1)

        @pytest.mark.kiel_cluster(brokers=3)
        def test_three_brokers(kiel_cluster):
            assert len(kiel_cluster.brokers) == 3
        """
    )
    with EmbeddedCluster() as target:
        target.create_topic("existing")
        testdir.runpytest_subprocess("--kiel-brokers", target.bootstrap).assert_outcomes(passed=2, skipped=2)
        assert target.values("existing") == [1, 2]
        target.create_topic("events")
