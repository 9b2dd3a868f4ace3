"""The states of a member that joins, reconciles and leaves by heartbeats. membership.py explains the protocol."""

# {(state, trigger): next state}
TRANSITIONS = {
    ("idle", "start"): "joining",
    ("idle", "leave"): "left",
    # It sends heartbeats with epoch 0.
    ("joining", "coordinator found"): "joining",
    ("joining", "heartbeat answered"): "stable",
    ("joining", "retry"): "joining",
    ("joining", "id in use"): "releasing",
    ("joining", "exhausted"): "failed",
    ("joining", "refused"): "failed",
    ("joining", "fenced"): "fenced",
    ("joining", "stayed away"): "away",
    ("joining", "leave"): "leaving",
    # An earlier session, possibly its own, blocks the join. It leaves once, and ignores the response.
    ("releasing", "gone"): "joining",
    ("releasing", "leave"): "leaving",
    # It consumes, and starts newly assigned partitions.
    ("stable", "heartbeat answered"): "stable",
    ("stable", "coordinator found"): "stable",
    ("stable", "retry"): "stable",
    ("stable", "rebalance"): "rebalance announced",
    ("stable", "lost"): "joining",
    ("stable", "refused"): "failed",
    ("stable", "fenced"): "fenced",
    ("stable", "stayed away"): "withdrawing",
    ("stable", "leave"): "parting",
    # It must revoke partitions, but the application has an unacknowledged batch.
    ("rebalance announced", "ready"): "revoking",
    ("rebalance announced", "heartbeat answered"): "rebalance announced",
    ("rebalance announced", "coordinator found"): "rebalance announced",
    ("rebalance announced", "retry"): "rebalance announced",
    ("rebalance announced", "lost"): "joining",
    ("rebalance announced", "refused"): "failed",
    ("rebalance announced", "fenced"): "fenced",
    ("rebalance announced", "stayed away"): "withdrawing",
    ("rebalance announced", "leave"): "parting",
    # It commits and revokes those partitions, and consumes the others.
    ("revoking", "revoked"): "stable",
    ("revoking", "heartbeat answered"): "revoking",
    ("revoking", "coordinator found"): "revoking",
    ("revoking", "retry"): "revoking",
    ("revoking", "lost"): "joining",
    ("revoking", "refused"): "failed",
    ("revoking", "fenced"): "fenced",
    ("revoking", "stayed away"): "withdrawing",
    ("revoking", "leave"): "parting",
    # It commits and revokes all partitions, because the consumer is closing.
    ("parting", "revoked"): "leaving",
    ("parting", "heartbeat answered"): "parting",
    ("parting", "coordinator found"): "parting",
    ("parting", "retry"): "parting",
    ("parting", "lost"): "leaving",
    # It does the same, because max_poll_interval_ms has passed.
    ("withdrawing", "revoked"): "away",
    ("withdrawing", "heartbeat answered"): "withdrawing",
    ("withdrawing", "coordinator found"): "withdrawing",
    ("withdrawing", "retry"): "withdrawing",
    ("withdrawing", "lost"): "away",
    ("withdrawing", "leave"): "parting",
    ("away", "application back"): "joining",
    ("away", "leave"): "left",
    # It sends a heartbeat with a negative epoch.
    ("leaving", "coordinator found"): "leaving",
    ("leaving", "retry"): "leaving",
    ("leaving", "gone"): "left",
    # It raised an error. The application's next call joins again.
    ("failed", "application back"): "joining",
    ("failed", "leave"): "left",
    # Another member has its group_instance_id. Every call raises the error.
    ("fenced", "application back"): "fenced",
    ("fenced", "leave"): "left",
}
