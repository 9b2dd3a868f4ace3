"""The states of one partition at one member of a ZooKeeper group. membership.py explains the protocol.

A trigger that a state does not list leaves the partition in that state.
"""

# {(state, trigger): next state}
TRANSITIONS = {
    # The member does not hold the owner znode. Every partition starts here.
    ("unowned", "claim"): "claiming",
    # A request to create the znode is in flight.
    ("claiming", "claim succeeded"): "owned",
    ("claiming", "claim refused"): "waiting",
    ("claiming", "claim unanswered"): "uncertain",
    ("claiming", "znode deleted"): "claiming, freed",
    ("claiming", "session silent"): "uncertain",
    ("claiming", "session expired"): "uncertain",
    # The watch event has overtaken the claim's result. A refusal is outdated, and no other event would follow it.
    ("claiming, freed", "claim succeeded"): "owned",
    ("claiming, freed", "claim refused"): "unowned",
    ("claiming, freed", "claim unanswered"): "uncertain",
    ("claiming, freed", "session silent"): "uncertain",
    ("claiming, freed", "session expired"): "uncertain",
    # Another member holds the znode, and this one watches it.
    ("waiting", "znode deleted"): "unowned",
    ("waiting", "session expired"): "unowned",
    # The member holds the znode and consumes the partition.
    ("owned", "unassigned"): "draining",
    ("owned", "znode missing"): "unconfirmed",
    ("owned", "session silent"): "unconfirmed",
    ("owned", "session expired"): "uncertain",
    # The partition must move. Delivery has stopped, but the application has an unacknowledged batch.
    ("draining", "drained"): "revoking",
    ("draining", "assigned"): "owned",
    ("draining", "close"): "owned",
    ("draining", "session silent"): "unconfirmed",
    ("draining", "session expired"): "uncertain",
    # The member commits, and calls pre_rebalance_callback.
    ("revoking", "revoked"): "releasing",
    ("revoking", "session expired"): "lost",
    # A request to delete the znode is in flight.
    ("releasing", "released"): "unowned",
    ("releasing", "session expired"): "cleaning up",
    # ZooKeeper was silent for the session timeout, or the znode is missing. The member keeps its position, but neither
    # delivers nor commits.
    ("unconfirmed", "claim"): "confirming",
    ("unconfirmed", "session expired"): "uncertain",
    # The session has survived, and a claim checks who holds the znode.
    ("confirming", "claim succeeded"): "owned",
    ("confirming", "claim refused"): "unowned",
    ("confirming", "claim unanswered"): "unconfirmed",
    ("confirming", "session silent"): "unconfirmed",
    ("confirming", "session expired"): "uncertain",
    # The session expired during the revocation, which must finish before the partition is claimed again.
    ("lost", "revoked"): "uncertain",
    # The member does not consume the partition, but may hold its znode, which would block every other member.
    ("uncertain", "claim"): "claiming",
    ("uncertain", "clean up"): "cleaning up",
    # The member deletes the znode if it holds it.
    ("cleaning up", "released"): "unowned",
}

# Groups of states
UNCONFIRMED = ("unconfirmed", "confirming")
STARTED = ("owned", "draining") + UNCONFIRMED  # the consumer has the partition, and has not begun to revoke it
HELD = STARTED + ("revoking", "releasing")
