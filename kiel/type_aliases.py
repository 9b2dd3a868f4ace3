"""Type aliases that several packages share. Modules that run on Python 2.7 import them only for type checkers."""

#: A topic partition: (topic name, partition number)
TP = tuple[str, int]
