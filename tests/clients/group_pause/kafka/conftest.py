from tests.kafka.conftest import broker_outage, strict_decoding  # noqa: F401
