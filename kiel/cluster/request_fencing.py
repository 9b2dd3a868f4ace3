"""Which requests a client may abandon at a broker that has left the cluster.

A paused broker handles its requests when it resumes, possibly after the application's next change. It forwards an
Admin's change to the controller, or writes it to ZooKeeper, and neither rejects it as outdated. Any API that is not
listed here counts as such an unfenced request, including one that the application has declared.
"""

lazy from kiel.connection import Connection

_READ_ONLY_PREFIXES = ("describe_", "list_")

_READ_ONLY = {
    "api_versions",
    "consumer_group_describe",
    "fetch",
    "group_coordinator",
    "metadata",
    "offset",
    "offset_fetch",
    "offset_for_leader_epoch",
    "sasl_authenticate",
    "sasl_handshake",
    "share_group_describe",
}

# These take effect only at a partition's leader or a coordinator, whose successor has a higher epoch.
_FENCED = {
    "add_offsets_to_txn",
    "add_partitions_to_txn",
    "consumer_group_heartbeat",
    "end_txn",
    "heartbeat",
    "init_producer_id",
    "join_group",
    "leave_group",
    "produce",
    "share_acknowledge",
    "share_fetch",
    "share_group_heartbeat",
    "sync_group",
    "txn_offset_commit",
}


def has_unfenced_request(connection: Connection) -> bool:
    return not all(_may_abandon(str(each.request.api), each.version) for each in connection.in_flight)


def _may_abandon(api: str, version: int) -> bool:
    if api == "offset_commit":
        # Version 0 writes to ZooKeeper.
        return version > 0
    return api in _FENCED or api in _READ_ONLY or api.startswith(_READ_ONLY_PREFIXES)
