"""The Member of a GroupedConsumer, with its poll timer and its checks of topics, partitions and other members."""
