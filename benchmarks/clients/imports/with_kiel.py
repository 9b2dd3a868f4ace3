from kiel import GroupedConsumer  # noqa: F401
