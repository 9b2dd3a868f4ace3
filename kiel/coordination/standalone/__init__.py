"""Assignments outside kiel's groups: a SingleConsumer's topics and `partitions`, and a subclass's own group."""
