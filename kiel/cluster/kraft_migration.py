"""What clients report about offsets in ZooKeeper, which a migration to KRaft leaves behind."""

from kiel.exc import BrokerError, KielError, UnsupportedVersionError
from kiel.protocol import errors
from kiel.protocol.list_offsets import OffsetRequest
from kiel.runtime import escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.connection import Connection

log = escaping.logger(__name__)

GUIDE = '"From ZooKeeper to KRaft" (docs/kraft.rst)'

# Only a controller in ZooKeeper mode sends this request, so neither KRaft brokers nor other implementations need it.
LEADER_AND_ISR = 4

# The version of ListOffsets that Kafka 3.0 added
_KAFKA_3 = 7

_UNSUPPORTED_VERSION = errors.named("UNSUPPORTED_VERSION").code

_BEFORE = (
    "group %s stores its offsets in ZooKeeper, and a migration of these brokers to KRaft would leave them behind. "
    "Move them to Kafka before the migration, with `kiel groups copy-offsets`; see " + GUIDE
)

_AFTER = (
    "offsets in ZooKeeper require Kafka 3 or earlier in ZooKeeper mode. A migration to KRaft leaves them in the znodes "
    "/consumers/%(group)s/offsets/TOPIC/PARTITION. Stop all members, and copy any such offsets with "
    "`kiel groups copy-offsets %(group)s --zookeeper HOSTS`. "
    "Only then omit offset_storage (--offset-storage); see " + GUIDE
)


def is_zookeeper_mode(connection: Connection) -> bool:
    """Whether the broker is known to use ZooKeeper. Many that do not still advertise version 0 of the offset APIs."""
    return connection.is_old or LEADER_AND_ISR in connection.versions


def explain(error: KielError, group: str) -> KielError:
    """Add the remedy to the error of a request for offsets in ZooKeeper, if the broker cannot store them there.

    Kafka 4 lacks version 0 of the offset APIs. Kafka 3 in KRaft mode advertises it, and then refuses it.
    """
    text = _AFTER % {"group": group}
    if isinstance(error, UnsupportedVersionError):
        return UnsupportedVersionError(text)
    if isinstance(error, BrokerError) and error.code == _UNSUPPORTED_VERSION:
        return BrokerError(error.code, error.name, error.retriable, error.about, text)
    return error


class MigrationWarning:
    """Warns once per group on Kafka 3 in ZooKeeper mode, from where the next step is the migration."""

    def __init__(self) -> None:
        self._log_once = LogOnce(log)

    def check(self, connection: Connection | None, group: str) -> None:
        """The client keeps the group's offsets in ZooKeeper, through this connection's broker."""
        if connection is None or not is_zookeeper_mode(connection):
            return
        _, highest = connection.versions.get(OffsetRequest.key, (0, 0))
        if highest >= _KAFKA_3:
            self._log_once.warning(_BEFORE, group, key=group)
