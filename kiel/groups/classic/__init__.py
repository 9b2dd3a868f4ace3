"""Groups whose members share out partitions themselves: the machine that a member is."""
from kiel.groups import actions, events  # noqa: F401
