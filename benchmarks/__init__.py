"""Benchmarks kiel against other Kafka clients: ``make bench``, or ``python -m benchmarks`` for a subset."""
