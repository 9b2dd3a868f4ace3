"""Type aliases that several packages share. Modules that run on Python 2.7 import them only for type checkers."""

from typing import Tuple

#: A topic partition: (topic name, partition number)
TP = Tuple[str, int]
