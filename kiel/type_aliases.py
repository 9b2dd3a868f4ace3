"""Type aliases that several packages share."""

#: A topic partition: (topic name, partition number)
TP = tuple[str, int]
