"""Looks up Kafka's error codes by name."""

from kiel.protocol import errors


def code_of(name):
    return errors.named(name).code
