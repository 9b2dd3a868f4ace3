"""The error for an unknown setting suggests a name only if it has the same meaning."""

import pytest

import kiel
from kiel import ManagedConsumer, Producer, SingleConsumer, settings


def hint(client_class, name):
    """Return the text after "has no setting NAME; ", or an empty string."""
    required = ("billing", ["orders"]) if client_class.__name__ in ("ManagedConsumer", "ShareConsumer") else ()
    with pytest.raises(kiel.UnknownSettingError) as caught:
        client_class("localhost", *required, **{name: 1})
    return str(caught.value).partition("; ")[2]


@pytest.mark.parametrize(
    "client_class, name, meant",
    [
        (Producer, "max_batch_size", "batch_bytes"),
        (Producer, "batch.size", "batch_bytes"),
        (Producer, "compression_type", "compression"),
        (Producer, "ssl_context", "ssl_options"),
        (Producer, "sasl.mechanisms", "sasl"),
        (Producer, "linger", "linger_ms"),
        (Producer, "linegr_ms", "linger_ms"),
        (Producer, "ack_timeout_ms", "ack_timeout"),
        (Producer, "clientId", "client_id"),
        (SingleConsumer, "deserialiser", "deserializer"),
        (ManagedConsumer, "auto_commit", "autocommit"),
        (ManagedConsumer, "auto_commit_enable", "autocommit"),
        (ManagedConsumer, "consumer_group", "group"),
        (ManagedConsumer, "fetch_error_backoff_ms", "retry_backoff_ms"),
        (ManagedConsumer, "fetch_message_max_bytes", "max_bytes"),
        (ManagedConsumer, "fetch_wait_max_ms", "max_wait_time"),
        (ManagedConsumer, "ENABLE-AUTO-COMMIT", "autocommit"),
    ],
)
def test_synonym_or_misspelling_suggests_the_setting(client_class, name, meant):
    assert hint(client_class, name) == "did you mean %s?" % meant


@pytest.mark.parametrize(
    "client_class, name",
    [
        (Producer, "max_block_ms"),
        (Producer, "deserializer"),
        (Producer, "partition"),
        (Producer, "max_bytes"),
        (Producer, "send.buffer.bytes"),
        (SingleConsumer, "ack"),
        (SingleConsumer, "fetch_max_bytes"),
        (SingleConsumer, "key_serializer"),
        (SingleConsumer, "session_timeout_ms"),
        (Producer, "consumer_timeout_ms"),
        (ManagedConsumer, "rebalance_timeout_ms"),
        (ManagedConsumer, "statistics.interval.ms"),
        (ManagedConsumer, "enable.auto.offset.store"),
    ],
)
def test_similar_name_with_another_meaning_is_not_suggested(client_class, name):
    assert hint(client_class, name) == ""


@pytest.mark.parametrize(
    "name, advice",
    [
        ("ssl_cafile", "belong in ssl_options"),
        ("ssl.truststore.location", "belong in ssl_options"),
        ("sasl_plain_password", "a mechanism from kiel.sasl"),
        ("security.protocol", "ssl_options for TLS and sasl for authentication"),
    ],
)
def test_security_setting_of_another_client_gets_advice(name, advice):
    assert advice in hint(Producer, name)


@pytest.mark.parametrize("client_class", [SingleConsumer, ManagedConsumer])
def test_pykafka_setting_without_an_equivalent_gets_advice(client_class):
    assert hint(client_class, "consumer_timeout_ms") == "pass timeout_ms to consume()"
    assert "prefetch_bytes" in hint(client_class, "queued_max_messages")


def test_failure_setting_errors_name_the_remedy():
    assert hint(ManagedConsumer, "on_failure") == "pass it to consume_until_closed() or process()"
    with pytest.raises(kiel.ConfigurationError, match="on_error must be one of 'hold', .*'raise' or a callback"):
        SingleConsumer("localhost", on_error="dlq")


def test_setting_of_one_client_is_not_mistaken_for_a_setting_of_another():
    classes = [Producer, SingleConsumer, ManagedConsumer, kiel.GroupedConsumer]
    every_name = set().union(*map(settings.names, classes))
    for client_class in Producer, SingleConsumer, ManagedConsumer:
        assert [name for name in every_name - settings.names(client_class) if hint(client_class, name)] == []


def test_max_poll_records_property_suggests_the_setting_of_a_share_consumer():
    assert hint(kiel.ShareConsumer, "max.poll.records") == "did you mean max_poll_records?"
