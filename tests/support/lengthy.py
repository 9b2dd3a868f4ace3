"""The tests that take longest. They get the ``lengthy`` marker, which moves them from make test to make test-slow.

Unlike ``slow`` tests, they still run on the other Python versions. An entry is a file, or a function in a file.
"""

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
    cli/test_offset_gaps_py3.py
    cli/test_produce_py3.py
    cli/test_replay_py3.py
    clients/test_grouped.py::test_a_coordinator_that_is_away_costs_nothing_but_a_later_commit
    clients/test_json_values.py::test_any_message_is_written_as_the_standard_library_does
    clients/test_managed_answers.py::test_a_request_without_an_answer
    clients/test_offset_refresh.py
    clients/test_producer_cancellation_py3.py
    clients/test_producer_missing_topics.py::test_no_record_fails_before_its_delivery_timeout
    clients/test_producer_slow_brokers.py
    clients/test_topic_churn.py
    clients/test_zookeeper_outage.py
    groups/test_simulation.py
    kafka/test_consecutive_transactions_py3.py
    kafka/test_failure_topics_py3.py
    kafka/test_foreign_clients_py3.py
    kafka/test_group_held.py
    kafka/test_kiel_0_9_subclass.py
    kafka/test_managed.py::test_two_topics_in_two_coroutines
    kafka/test_managed.py::test_what_was_not_acknowledged_comes_again
    kafka/test_managed_topics.py
    kafka/test_own_group.py
    kafka/test_servers.py
    kafka/test_zookeeper_group_migration.py
    processing/test_key_recovery_py3.py
    processing/test_lifecycle_py3.py
    producing/test_simulation.py
    producing/test_sticky_partitioner.py::test_healthy_brokers_receive_equal_bytes_for_mixed_record_sizes
    protocol/records/test_properties.py
    protocol/test_messages.py::test_what_is_encoded_is_decoded_again
    protocol/test_primitives.py::test_what_is_written_is_read_again
    schemas/test_cli_py3.py
    schemas/test_java_avro_py3.py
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


def is_lengthy(node_id):
    function = node_id.split("[")[0].split("@")[0]
    return function in LENGTHY or function.split("::")[0] in LENGTHY
