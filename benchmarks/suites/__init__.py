"""Benchmarks that do not fit the client-by-client scenarios. Each runs once.

A module defines ``TITLE`` and ``DESCRIPTION`` for its output, and ``measure(port, smoke)``. `port` belongs to a local
Kafka broker, and `smoke` requests the smallest useful size. The function returns a list of dicts with ``label``,
``value``, ``unit`` and, as an optional goal, ``at_least`` or ``at_most``. A row that is a comparison
also has the other side's value as ``baseline``. A published row has the number of its ``runs``.

``make bench`` runs the PUBLISHED suites, and the performance page shows their rows that have ``is_published``. The
others take minutes, and run only when ``--only`` names them.
"""

import pkgutil

NAMES = [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]
PUBLISHED = ["avro", "share_group", "browser_streams"]
