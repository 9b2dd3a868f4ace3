from confluent_kafka import Consumer  # noqa: F401
