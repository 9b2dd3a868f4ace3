"""Scenarios that run unchanged on the embedded cluster and on real Kafka."""
