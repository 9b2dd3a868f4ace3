"""The tests that take longest. They get the ``lengthy`` marker, which moves them from make test to make test-slow.

Unlike ``slow`` tests, they run on the other Python versions in make test-release. An entry is a file, or a function in
a file.
"""

# Only these files use a real server in make test. They share one worker, so that one broker starts.
QUICK_ON_KAFKA = frozenset(
    "tests/kafka/test_%s.py" % name
    for name in ("consumer", "grouped", "kiel_0_9_api", "managed", "producing", "transactions_py3")
)
# This file needs Kafka's jars, but no server.
CONFORMANCE = "tests/protocol/test_conformance.py"

LENGTHY = frozenset(
    "tests/" + entry
    for entry in """
    blocking/test_green_threads_py3.py
    blocking/test_processes_py3.py
    blocking/test_producer_py3.py
    cancellation/test_cancellation_py3.py
    cli/test_admin_commands_py3.py
    cli/test_consume_py3.py
    cli/test_copy_py3.py
    cli/test_hanging_transactions_py3.py
    cli/test_produce_py3.py
    cli/test_replay_py3.py
    cli/test_schema_registry_py3.py
    cli/test_undo_py3.py
    clients/test_json_values.py::test_any_message_is_written_as_the_standard_library_does
    clients/test_managed_answers.py::test_a_request_without_an_answer
    clients/test_offset_refresh.py
    clients/test_producer_cancellation_py3.py
    clients/test_producer_missing_topics.py::test_no_record_fails_before_its_delivery_timeout
    clients/test_producer_slow_brokers.py
    clients/test_refusals_py3.py
    clients/test_topic_churn.py
    groups/test_simulation.py
    kafka/test_managed.py::test_two_topics_in_two_coroutines
    kafka/test_managed.py::test_what_was_not_acknowledged_comes_again
    processing/test_key_recovery_py3.py
    processing/test_lifecycle_py3.py
    producing/test_simulation.py
    producing/test_sticky_partitioner.py::test_healthy_brokers_receive_equal_bytes_for_mixed_record_sizes
    protocol/records/test_properties.py
    protocol/test_messages.py::test_what_is_encoded_is_decoded_again
    protocol/test_primitives.py::test_what_is_written_is_read_again
    schemas/test_cli_py3.py
    share/test_fetch_traffic_py3.py
    share/test_last_delivery_py3.py
    test_portability_py3.py
    testing/scenarios/test_clients_py3.py
    testing/scenarios/test_compaction.py
    testing/scenarios/test_consumer_protocol_py3.py
    testing/scenarios/test_order_service_py3.py
    testing/scenarios/test_protocol.py
    testing/test_broker_config_arguments.py
    testing/test_pytest_plugin.py
    testing/test_standalone_server.py
    web/test_shutdown_py3.py
    zookeeper/test_allocator.py
    """.split()
)


def is_listed(node_id, entries):
    function = node_id.split("[")[0].split("@")[0]
    return function in entries or function.split("::")[0] in entries


def is_lengthy(item):
    if item.get_closest_marker("kafka") and not is_listed(item.nodeid, QUICK_ON_KAFKA | {CONFORMANCE}):
        return True
    return is_listed(item.nodeid, LENGTHY)
