"""The states of a PartitionAllocator. An event that a state does not list leaves it in that state.

"changed" means that the session, the subscription or a watched znode has changed, so the group must be read again.
"""

# {(state, event): next state}
TRANSITIONS = {
    ("new", "start"): "joining",
    ("new", "stop"): "stopped",
    # start() waits in these two states, until the member has found itself in the group and run the allocator.
    ("joining", "read"): "first read",
    ("joining", "joined"): "stale",
    ("joining", "stop"): "stopped",
    ("first read", "changed"): "joining",
    ("first read", "joined"): "reading",
    ("first read", "stop"): "stopped",
    # The allocation may be outdated.
    ("stale", "read"): "reading",
    ("stale", "stop"): "stopped",
    # Nothing has changed since the member began to read the group.
    ("reading", "changed"): "stale",
    ("reading", "allocated"): "current",
    ("reading", "stop"): "stopped",
    # The allocation covers the current members, subscriptions and partitions.
    ("current", "changed"): "stale",
    ("current", "stop"): "stopped",
}

# Groups of states
JOINING = ("joining", "first read")
READ_DUE = ("joining", "stale")
