"""The tests that get the ``release`` marker, which moves them from CI to make test-release."""

from tests.support.lengthy import is_listed

# CI runs Kafka 0.8.2, 0.9 and 4.4. A test that has one of these versions as a parameter is a release test.
OTHER_BROKERS = ("0.10.2.2", "1.1.1", "2.8.2", "3.9.2")

# An entry is a file, or a function in a file.
RELEASE = frozenset(
    "tests/" + entry
    for entry in (
        # Other brokers, without a version parameter.
        "kafka/test_own_group.py::test_loses_nothing_with_offsets_in_zookeeper",
        "kafka/test_rolling_upgrade.py",
        "kafka/test_zookeeper_group_migration.py::test_managed_consumer_resumes_from_offsets_imported_from_zookeeper",
        "testing/scenarios/test_delayed_requests.py::test_kafka_without_kip_890_fences_a_bump_during_a_transaction",
        # Builds of the distributions and the extensions.
        "docs/test_install_py3.py",
        "protocol/records/test_compiled.py::test_under_address_sanitizer",
        # Comparisons with Java's implementation of a format, and groups and transactions shared with other clients.
        "compression/test_java.py",
        "groups/test_against_java.py",
        "kafka/test_client_migration_py3.py",
        "kafka/test_group_mixed.py",
        "kafka/test_subscription_changes_py3.py",
        "kafka/test_transaction_interop_py3.py",
        "protocol/records/test_message_set_java.py",
        "schemas/test_interop_py3.py",
        # Trials that start three servers of their own. CI kills brokers of the shared three-broker cluster.
        "kafka/test_brokers_die.py",
        "kafka/test_group_coordinator.py",
        "kafka/test_zookeeper_ensemble.py",
        # Load tests.
        "kafka/test_benchmarks_py3.py::test_failed_scenario_keeps_the_other_results",
        "kafka/test_benchmarks_py3.py::test_timeout_is_reported_but_is_no_error",
        "kafka/test_web_stream_fan_out_py3.py",
    )
)


def is_release(item):
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    strings = [each for each in parameters if isinstance(each, str)]
    uses_other_broker = item.get_closest_marker("kafka") and any(each in OTHER_BROKERS for each in strings)
    return bool(uses_other_broker) or is_listed(item.nodeid, RELEASE)
