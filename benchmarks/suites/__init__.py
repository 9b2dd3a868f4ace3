"""Benchmarks that do not fit the client-by-client scenarios. ``make bench`` runs each module here once.

A module defines ``TITLE`` and ``DESCRIPTION`` for the performance page, and ``measure(port, smoke)``. `port` belongs to
a local Kafka broker, and `smoke` requests the smallest useful size. The function returns a list of dicts with
``label``, ``value``, ``unit`` and, as an optional goal, ``at_least`` or ``at_most``.
"""
import pkgutil

NAMES = [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]
