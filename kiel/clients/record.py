"""What consumers and producers hand to the application beside plain values."""
import collections

from kiel.protocol.records import Record

__all__ = ("Record", "RecordMetadata")


class RecordMetadata(collections.namedtuple("RecordMetadata", ("topic", "partition", "offset", "timestamp"))):
    """The topic, partition, offset and timestamp of a produced record.

    ``offset`` is -1 if the broker does not report it (``required_acks=0``, or rarely a retry after a broker restart).
    ``timestamp`` is in milliseconds since 1970.
    """

    __slots__ = ()
