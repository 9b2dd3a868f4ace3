"""Converts a ``client.properties`` file, in Java's or librdkafka's spelling, to client settings."""

from kiel.properties.loader import load

__all__ = ["load"]
