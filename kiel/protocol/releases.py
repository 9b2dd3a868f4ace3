"""The API versions of Kafka releases: a broker does not report its release, and before 0.10 not even its versions."""
from kiel.protocol.coordinator import GroupCoordinatorRequest
from kiel.protocol.delete_groups import DeleteGroupsRequest
from kiel.protocol.describe_acls import DescribeAclsRequest
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.protocol.describe_log_dirs import DescribeLogDirsRequest
from kiel.protocol.fetch import FetchRequest
from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.join_group import JoinGroupRequest
from kiel.protocol.leave_group import LeaveGroupRequest
from kiel.protocol.list_groups import ListGroupsRequest
from kiel.protocol.list_offsets import OffsetRequest
from kiel.protocol.metadata import MetadataRequest
from kiel.protocol.offset_commit import OffsetCommitRequest
from kiel.protocol.offset_fetch import OffsetFetchRequest
from kiel.protocol.produce import ProduceRequest
from kiel.protocol.sync_group import SyncGroupRequest

# Of an API that kiel doesn't use, by the name in Apache's definitions
ADD_PARTITIONS_TO_TXN = 24

# (Kafka, the key of an API, the version of it that came with that Kafka), the newest first. None is of an API that only
# brokers with ZooKeeper have, or only those without.
RELEASES = (
    ("4.4", DeleteGroupsRequest.key, 3),
    ("4.3", DescribeLogDirsRequest.key, 5),
    ("4.2", OffsetRequest.key, 11),
    ("4.1", ProduceRequest.key, 13),
    ("4.0", ProduceRequest.key, 12),
    ("3.9", FetchRequest.key, 17),
    ("3.8", ProduceRequest.key, 11),
    ("3.7", FetchRequest.key, 16),
    ("3.6", ADD_PARTITIONS_TO_TXN, 4),
    ("3.5", FetchRequest.key, 15),
    ("3.3 or 3.4", DescribeAclsRequest.key, 3),
    ("3.2", JoinGroupRequest.key, 9),
    ("3.1", FetchRequest.key, 13),
    ("3.0", OffsetRequest.key, 7),
    ("2.8", ProduceRequest.key, 9),
    ("2.7", FetchRequest.key, 12),
    ("2.6", ListGroupsRequest.key, 4),
    ("2.5", OffsetFetchRequest.key, 7),
    ("2.4", ProduceRequest.key, 8),
    ("2.3", FetchRequest.key, 11),
    ("2.2", OffsetRequest.key, 5),
    ("2.1", FetchRequest.key, 10),
    ("2.0", FetchRequest.key, 8),
    ("1.1", FetchRequest.key, 7),
    ("1.0", FetchRequest.key, 6),
    ("0.11", FetchRequest.key, 5),
    ("0.10.2", OffsetFetchRequest.key, 2),
    ("0.10.1", FetchRequest.key, 3),
    ("0.10.0", FetchRequest.key, 2),
    ("0.9", JoinGroupRequest.key, 0),
)

# Releases without ApiVersions: {API key: (lowest version, highest version)}
KAFKA_0_8_2 = {
    request.key: (0, highest)
    for request, highest in (
        (ProduceRequest, 0),
        (FetchRequest, 0),
        (OffsetRequest, 0),
        (MetadataRequest, 0),
        (OffsetCommitRequest, 1),
        (OffsetFetchRequest, 1),
        (GroupCoordinatorRequest, 0),
    )
}
KAFKA_0_9 = dict(KAFKA_0_8_2)
KAFKA_0_9.update(
    (request.key, (0, highest))
    for request, highest in (
        (ProduceRequest, 1),
        (FetchRequest, 1),
        (OffsetCommitRequest, 2),
        (JoinGroupRequest, 0),
        (HeartbeatRequest, 0),
        (LeaveGroupRequest, 0),
        (SyncGroupRequest, 0),
        (DescribeGroupsRequest, 0),
        (ListGroupsRequest, 0),
    )
)


def implied(versions):
    """The newest Kafka that has brought something of `versions`, {API key: (lowest, highest)}, as a text like "4.4"."""
    for kafka, key, version in RELEASES:
        if versions.get(key, (0, -1))[1] >= version:
            return kafka
    return "0.8.2"
