"""The assignment of a SingleConsumer, which has no group: its subscribed topics and its `partitions`."""
