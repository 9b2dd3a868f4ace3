"""Groups and orders tests for ``--dist loadgroup``, so that an expensive server starts in only one worker."""

import pytest

from tests.support.kafka import KafkaServers

# These groups take longest. Starting them first keeps all workers busy until the end.
LONGEST = [
    "tests/simulation/test_seeds.py",
    "three_brokers",
    "slow_on_kafka",
    "others_on_kafka",
    "tests/kafka/test_versions.py",
    "secured_kafka",
    "quick_on_kafka",
    "tests/docs/test_install.py",
    "tests/protocol/records/test_compiled.py",
    "tests/cancellation/test_cancellation.py",
    "tests/programs/test_ordinary_programs.py",
    "tests/zookeeper/test_allocator.py",
    "tests/kafka/test_zookeeper_ensemble.py",
    "tests/kafka/test_exactly_once_faults.py",
]
REQUESTED_AT_RUN_TIME = {
    "tests/kafka/test_share_faults.py": "three_brokers",
    "tests/cancellation/test_cancellation.py": "others_on_kafka",
}


def uses_shared_broker(item):
    """Return whether the test requests conftest.py's ``kafka``, directly or through a backend parameter."""
    if hasattr(item.module, "kafka"):
        return False
    return "kafka" in item.fixturenames or (item.get_closest_marker("kafka") and "kafka" in item.name.partition("[")[2])


def group_of(item):
    """Return the name of the test's expensive server fixture, or else its file."""
    for fixture in "three_brokers", "secured_kafka":
        if fixture in item.fixturenames:
            return fixture
    path = item.nodeid.split("::")[0]
    if path in REQUESTED_AT_RUN_TIME and item.get_closest_marker("kafka"):
        return REQUESTED_AT_RUN_TIME[path]
    if item.get_closest_marker("release") or item.get_closest_marker("soak"):
        return path
    if path.startswith("tests/kafka/") and not item.get_closest_marker("slow"):
        return "quick_on_kafka"
    if uses_shared_broker(item):
        # One worker would need longer for these tests than the others for all the rest.
        return "slow_on_kafka" if path.startswith("tests/kafka/") else "others_on_kafka"
    return path


class ServerGroups:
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
        secured = item.funcargs.get("secured_kafka")
        yield
        if isinstance(secured, KafkaServers) and nextitem and group_of(nextitem) != "secured_kafka":
            secured.stop()
        if cluster and nextitem and group_of(nextitem) != "three_brokers":
            # Idle brokers keep polling each other. The kafka_cluster fixture restarts them if needed.
            for broker_id in 1, 2, 3:
                cluster.kill(broker_id)
