"""The states of a member that joins, reconciles and leaves by heartbeats. membership.py explains the protocol.

A poll is a call for the next batch. The poll timeout is max_poll_interval_ms; unsubscribing has the same effect.
"""

# {(state, trigger): next state}
TRANSITIONS = {
    ("idle", "start"): "joining",
    ("idle", "leave"): "left",
    # It sends heartbeats with epoch 0.
    ("joining", "coordinator found"): "joining",
    ("joining", "heartbeat succeeded"): "stable",
    ("joining", "retry"): "joining",
    ("joining", "unreleased id"): "releasing",
    ("joining", "exhausted"): "failed",
    ("joining", "non-retriable error"): "failed",
    ("joining", "fenced"): "fenced",
    ("joining", "poll timeout"): "stale",
    ("joining", "leave"): "leaving",
    # An earlier session, possibly its own, blocks the join. It leaves once, and ignores the response.
    ("releasing", "leave completed"): "joining",
    ("releasing", "poll timeout"): "stale",
    ("releasing", "leave"): "leaving",
    # It consumes, and starts newly assigned partitions.
    ("stable", "heartbeat succeeded"): "stable",
    ("stable", "coordinator found"): "stable",
    ("stable", "retry"): "stable",
    ("stable", "assignment reduced"): "reconciling",
    ("stable", "lost"): "joining",
    ("stable", "non-retriable error"): "failed",
    ("stable", "fenced"): "fenced",
    ("stable", "poll timeout"): "prepare stale",
    ("stable", "leave"): "prepare leaving",
    # It must revoke partitions, but the application has an unacknowledged batch.
    ("reconciling", "batch acknowledged"): "revoking",
    ("reconciling", "heartbeat succeeded"): "reconciling",
    ("reconciling", "coordinator found"): "reconciling",
    ("reconciling", "retry"): "reconciling",
    ("reconciling", "lost"): "joining",
    ("reconciling", "non-retriable error"): "failed",
    ("reconciling", "fenced"): "fenced",
    ("reconciling", "poll timeout"): "prepare stale",
    ("reconciling", "leave"): "prepare leaving",
    # It commits and revokes those partitions, and consumes the others.
    ("revoking", "revoked"): "stable",
    ("revoking", "heartbeat succeeded"): "revoking",
    ("revoking", "coordinator found"): "revoking",
    ("revoking", "retry"): "revoking",
    ("revoking", "lost"): "joining",
    ("revoking", "non-retriable error"): "failed",
    ("revoking", "fenced"): "fenced",
    ("revoking", "poll timeout"): "prepare stale",
    ("revoking", "leave"): "prepare leaving",
    # It commits and revokes all partitions, because the consumer is closing.
    ("prepare leaving", "revoked"): "leaving",
    ("prepare leaving", "heartbeat succeeded"): "prepare leaving",
    ("prepare leaving", "coordinator found"): "prepare leaving",
    ("prepare leaving", "retry"): "prepare leaving",
    ("prepare leaving", "lost"): "leaving",
    # It does the same, because max_poll_interval_ms has passed.
    ("prepare stale", "revoked"): "stale",
    ("prepare stale", "heartbeat succeeded"): "prepare stale",
    ("prepare stale", "coordinator found"): "prepare stale",
    ("prepare stale", "retry"): "prepare stale",
    ("prepare stale", "lost"): "stale",
    ("prepare stale", "leave"): "prepare leaving",
    # It has left the group, and rejoins at the next poll.
    ("stale", "poll"): "joining",
    ("stale", "leave"): "left",
    # It sends a heartbeat with a negative epoch.
    ("leaving", "coordinator found"): "leaving",
    ("leaving", "retry"): "leaving",
    ("leaving", "leave completed"): "left",
    # It raised an error. The application's next call joins again.
    ("failed", "poll"): "joining",
    ("failed", "leave"): "left",
    # Another member has its group_instance_id. Every call raises the error.
    ("fenced", "poll"): "fenced",
    ("fenced", "leave"): "left",
}
