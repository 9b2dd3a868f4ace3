"""Groups and orders tests for ``--dist loadgroup``, so that an expensive server starts in only one worker."""

import pytest

# These groups take longest. Starting them first keeps all workers busy until the end.
LONGEST = [
    "tests/simulation/test_seeds_py3.py",
    "three_brokers",
    "tests/kafka/test_versions.py",
    "secured_kafka",
    "quick_on_kafka",
    "tests/docs/test_install_py3.py",
    "tests/protocol/records/test_compiled.py",
    "tests/cancellation/test_cancellation_py3.py",
    "tests/zookeeper/test_allocator.py",
    "tests/kafka/test_zookeeper_ensemble.py",
    "tests/kafka/test_exactly_once_faults_py3.py",
]
REQUESTED_AT_RUN_TIME = {"tests/kafka/test_share_faults_py3.py": "three_brokers"}


def group_of(item):
    """Return the name of the test's expensive server fixture, or else its file."""
    for fixture in "three_brokers", "secured_kafka":
        if fixture in item.fixturenames:
            return fixture
    path = item.nodeid.split("::")[0]
    if path.startswith("tests/kafka/") and not any(map(item.get_closest_marker, ("slow", "release", "soak"))):
        return "quick_on_kafka"
    return REQUESTED_AT_RUN_TIME.get(path, path)


class ServerGroups(object):
    @pytest.hookimpl(hookwrapper=True)
    def pytest_collection_modifyitems(self, items):
        for item in items:
            item.add_marker(pytest.mark.xdist_group(group_of(item)))
        yield
        # pytest has ordered the tests by fixture parameter. A stable sort keeps that order within each group.
        ranks = {group: rank for rank, group in enumerate(LONGEST)}
        items.sort(key=lambda item: ranks.get(group_of(item), len(ranks)))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_teardown(self, item, nextitem):
        cluster = item.funcargs.get("three_brokers")
        yield
        if cluster and nextitem and group_of(nextitem) != "three_brokers":
            # Idle brokers keep polling each other. The kafka_cluster fixture restarts them if needed.
            for broker_id in 1, 2, 3:
                cluster.kill(broker_id)
