"""Every error that kiel raises; all of them are a :class:`KielError`."""
import pickle
import struct

import six

__all__ = [
    "AdminError",
    "AllocationError",
    "AuthenticationError",
    "AuthorizationError",
    "BrokerConnectionError",
    "BrokerError",
    "BufferFullError",
    "ClosedError",
    "CommitFailedError",
    "ConfigurationError",
    "CorruptRecordError",
    "DeadlineError",
    "DeserializationError",
    "FencedError",
    "HandlerTimeoutError",
    "InvalidTopicError",
    "KielError",
    "MissingDependencyError",
    "NoBrokersError",
    "NoOffsetsError",
    "ProduceError",
    "ProtocolError",
    "RebalanceError",
    "RecordError",
    "RecordTooLargeError",
    "Reject",
    "RequestTimeoutError",
    "Retry",
    "TransactionAbortedError",
    "UncertainError",
    "UnhandledResponseError",
    "UnknownSettingError",
    "UnknownTopicError",
    "UnsupportedCodecError",
    "UnsupportedVersionError",
    "UsageError",
    "ZooKeeperError",
]

# Kafka's own limit, in bytes.
LONGEST_TOPIC = 249

# So many failures are told of in one message.
MOST_NAMED = 5


def text_of(thing):
    """What an error, or a name, says, as text: Python 2 can't mix bytes and text that aren't ASCII."""
    if six.PY3:
        return str(thing)
    try:
        return six.text_type(thing)
    except UnicodeError:
        return bytes(thing).decode("utf-8", "replace")


def partition_name(topic, partition=None):
    """The topic, or "topic[partition]", as messages have it; of what can't be a topic's name some, quoted."""
    name = text_of(topic)
    if not 0 < len(name) <= LONGEST_TOPIC or name.encode("utf-8", "replace").decode("utf-8") != name:
        name = repr(topic)[:60]
    return name if partition is None else "%s[%d]" % (name, partition)


def _named(thing, error):
    """A thing's failure, with its name before it unless the text has that."""
    name = partition_name(*thing) if isinstance(thing, tuple) and len(thing) == 2 else text_of(thing)
    text = text_of(error)
    return text if text.startswith(name + ":") else "%s: %s" % (name, text)


def _copy_of(kind, args, attributes):
    """An error as it was, made without its arguments."""
    error = kind.__new__(kind, *args)
    error.args = args
    error.__dict__.update(attributes)
    return error


def _portable(cause):
    try:
        pickle.loads(pickle.dumps(cause))
        return cause
    except Exception:  # it is an application's: its pickling may raise any
        return KielError("%s: %s" % (type(cause).__name__, text_of(cause)))


@six.python_2_unicode_compatible
class KielError(Exception):
    """The base of every error that kiel raises."""

    # Only a BrokerConnectionError tells that no trying mends it.
    permanent = False

    def __str__(self):
        return text_of(self.args[0]) if self.args else u""

    def __reduce__(self):
        """For pickle, and so for process pools: a cause that wouldn't come back as it is becomes a KielError."""
        attributes = dict(self.__dict__)
        if isinstance(attributes.get("cause"), Exception):
            attributes["cause"] = _portable(attributes["cause"])
        return _copy_of, (type(self), self.args, attributes)

    def __copy__(self):
        return _copy_of(type(self), self.args, self.__dict__)


class ConfigurationError(KielError):
    """A setting that can't be right; the message names it and what it may be."""


class UnknownSettingError(ConfigurationError, TypeError):
    """A setting that the client doesn't have; the message names the nearest one that it has."""


class UsageError(KielError):
    """A call that can't be right at this time: on a closed client, in a forked child, twice at once."""


class ClosedError(UsageError):
    """The client was closed; whoever waited on it or asks more of it is told with this."""


class MissingDependencyError(KielError):
    """Something optional is needed and isn't installed; the message names the package."""


class NoBrokersError(KielError):
    """None of the brokers could be reached; the message lists each address with its reason.

    ``cause`` is one of their errors: one that trying again can't mend, if there is any.
    """

    def __init__(self, message, cause=None):
        super(NoBrokersError, self).__init__(message)
        self.cause = cause


class NoOffsetsError(KielError):
    """A partition has no offset to read from: out of range, with ``auto_offset_reset="none"``."""


class DeadlineError(KielError):
    """An operation with a time-out of its own didn't end in time; ``cause`` is the last failure, if any."""

    def __init__(self, message, cause=None):
        super(DeadlineError, self).__init__(message)
        self.cause = cause


class UncertainError(KielError):
    """A change was asked for, and no answer came: it may have been made, or be made yet. ``cause`` says what happened.

    See how things are before you ask for it again.
    """

    def __init__(self, cause):
        text = "it isn't known whether this was done; see before you try again: %s"
        super(UncertainError, self).__init__(text % text_of(cause))
        self.cause = cause


class AdminError(KielError):
    """Some of what an Admin was asked for has failed.

    ``results`` is {thing: its result, or its KielError}, with a (topic, partition) for each partition.
    """

    def __init__(self, results):
        failed = [(thing, each) for thing, each in results.items() if isinstance(each, KielError)]
        named = "; ".join(_named(thing, error) for thing, error in failed[:MOST_NAMED])
        more = ", and more" if len(failed) > MOST_NAMED else ""
        super(AdminError, self).__init__("%d of %d failed: %s%s" % (len(failed), len(results), named, more))
        self.results = results


class Reject(KielError):
    """Raised by a handler of ``process()``: no trying mends this record, so that it isn't tried again."""


class Retry(KielError):
    """Raised by a handler of ``process()``: the record is to be tried again, `after_ms` from now at the earliest."""

    def __init__(self, message="it is to be tried again", after_ms=0):
        super(Retry, self).__init__(message)
        self.after_ms = float(after_ms or 0)


class HandlerTimeoutError(KielError):
    """A handler of ``process()`` has taken longer than `timeout_ms`, and was cancelled."""


class BrokerConnectionError(KielError):
    """A broker couldn't be reached, or hung up; whatever waited on its connection fails with this.

    ``address`` is "host:port", ``reason`` is what happened and ``stage`` is where it went wrong: "resolve", "connect",
    "tls", "handshake", "sasl", "read", "write" or "closed". ``permanent`` is True where trying again can't help before
    somebody changes a setting: of a wrong password or certificate, or of TLS on one side alone.
    """

    def __init__(self, address, stage, reason, permanent=False):
        super(BrokerConnectionError, self).__init__("broker at %s: %s (%s)" % (address, reason, stage))
        self.address, self.stage, self.reason, self.permanent = address, stage, reason, permanent
        host, _, port = text_of(address).rpartition(":")
        self.host, self.port = (host.strip("[]"), int(port)) if host and port.isdigit() else (address, None)


# kiel 0.9's name. It is not in __all__, because a star import would shadow the built-in.
ConnectionError = BrokerConnectionError


class AuthenticationError(BrokerConnectionError):
    """A broker refuses the credentials or the SASL mechanism, or can't prove that it knows them itself."""

    def __init__(self, address, reason, permanent=True):
        super(AuthenticationError, self).__init__(address, "sasl", reason, permanent)


class RequestTimeoutError(BrokerConnectionError):
    """A response was overdue; its connection is closed, since nothing after it could be trusted."""


class UnhandledResponseError(KielError):
    """A response came to a client that has no ``handle_<api>_response`` method for it."""


class ProtocolError(KielError):
    """Bytes that don't follow Kafka's protocol.

    ``api`` (a name), ``version`` and ``position`` (a byte offset into the message) say where; each is None
    where it isn't known.
    """

    def __init__(self, reason, api=None, version=None, position=None):
        self.reason, self.api, self.version, self.position = reason, api, version, position
        where = [
            label % value
            for label, value in (("%s", api), ("version %d", version), ("byte %d", position))
            if value is not None
        ]
        super(ProtocolError, self).__init__("%s: %s" % (", ".join(where), reason) if where else reason)


class AllocationError(KielError):
    """How partitions were shared out can't be right; the message names them, or what went wrong."""


class RebalanceError(KielError):
    """A consumer couldn't become a member of its group; ``cause`` is the last failure.

    ``group`` is the group's name, ``failures`` how many there were in a row. The next call tries anew.
    """

    def __init__(self, group, failures, cause):
        text = "group %s: not joined after %d failures in a row, the last was: %s"
        super(RebalanceError, self).__init__(text % (group, failures, text_of(cause)))
        self.group, self.failures, self.cause = group, failures, cause


class CommitFailedError(KielError):
    """Offsets weren't committed, since a rebalance took their partitions away; ``partitions`` says which.

    It is a set of (topic, partition). They are another member's now, who handles what wasn't committed.
    """

    def __init__(self, group, partitions):
        named = ", ".join("%s[%d]" % place for place in sorted(partitions))
        super(CommitFailedError, self).__init__(
            "group %s: not committed, since a rebalance has taken the partitions away: %s" % (group, named)
        )
        self.group, self.partitions = group, partitions


class TransactionAbortedError(KielError):
    """The transaction is aborted, and nothing of it counts; ``cause`` says why. Begin another one."""

    def __init__(self, cause):
        super(TransactionAbortedError, self).__init__("the transaction is aborted: %s" % text_of(cause))
        self.cause = cause


class FencedError(KielError):
    """This producer is over, since another one has its transactional id, or for what ``cause`` says.

    Its last transaction is aborted, unless all of it was there and about to be committed.
    """

    def __init__(self, transactional_id, cause):
        text = "the producer with the transactional id %s is over: %s"
        why = text_of(cause)
        if isinstance(cause, BrokerError):
            why = "another one has connected with the same id (%s)" % why
        super(FencedError, self).__init__(text % (text_of(transactional_id), why))
        self.cause = cause


class ZooKeeperError(KielError):
    """ZooKeeper can't be reached, refuses, or has something else where kiel keeps its groups."""


class UnsupportedVersionError(KielError):
    """The broker and kiel share no version of an API that could carry the request."""


class UnsupportedCodecError(KielError):
    """Records are compressed with a codec that is unknown, or that nothing installed can read or write."""


class RecordError(KielError):
    """A record or batch at one place of a log can't be read; ``cause`` says why.

    ``topic``, ``partition`` and ``offset`` say where.
    """

    def __init__(self, topic, partition, offset, cause):
        super(RecordError, self).__init__("%s[%d] at offset %d: %s" % (topic, partition, offset, text_of(cause)))
        self.topic, self.partition, self.offset, self.cause = topic, partition, offset, cause


class BufferFullError(KielError):
    """A producer has no room for a record now: brokers take them more slowly than they come, or not at all."""

    def __init__(self, buffer_bytes, unsent_count):
        text = "buffer_bytes=%d is used up by %d records that aren't acknowledged yet"
        super(BufferFullError, self).__init__(text % (buffer_bytes, unsent_count))
        self.buffer_bytes, self.unsent_count = buffer_bytes, unsent_count


class CorruptRecordError(RecordError):
    """The bytes of a batch are damaged, or compressed in a way that can't be read here.

    The position stays: the partition is fetched again after a while, and ``seek`` passes over the batch.
    """


class RecordTooLargeError(KielError):
    """A record is larger than the limit that applies to it; the message names the limit."""


_CONFLUENT = (
    "; it begins with a zero byte and the number of a schema (%d), as values of Confluent's schema registry do: that "
    "takes a deserializer= of yours"
)


class DeserializationError(KielError):
    """A value's deserializer failed; ``record`` is the Record with its raw value, ``cause`` the failure."""

    def __init__(self, record, cause):
        text = "%s[%d] at offset %d can't be deserialized: %s: %s" % (
            record.topic, record.partition, record.offset, type(cause).__name__, text_of(cause)
        )
        value = record.value
        if isinstance(value, bytes) and len(value) > 5 and value[:1] == b"\0":
            text += _CONFLUENT % struct.unpack(">I", value[1:5])
        super(DeserializationError, self).__init__(text)
        self.record, self.cause = record, cause


class ProduceError(KielError):
    """A record was not acknowledged; ``cause`` says why.

    ``topic`` and ``partition`` (None if it wasn't chosen yet) say where it was going. From ``produce_many`` it is the
    first failure, and ``acknowledged`` and ``failed`` are the numbers of records.
    """

    def __init__(self, topic, partition, cause, acknowledged=0, failed=1, was_sent=True):
        what = "was not acknowledged" if was_sent else "can't be sent"
        super(ProduceError, self).__init__(
            "record for %s %s: %s" % (partition_name(topic, partition), what, text_of(cause))
        )
        self.topic, self.partition, self.cause = topic, partition, cause
        self.acknowledged, self.failed = acknowledged, failed


class BrokerError(KielError):
    """An error code from a broker.

    ``code`` and ``name`` are Kafka's (an unknown code is named UNKNOWN_CODE), ``retriable`` is whether the same
    request may succeed later, and ``about`` is the topic, partition, group or API that it concerns.
    """

    def __init__(self, code, name, retriable, about=None, text=None):
        message = "%s (error %d)" % (name, code)
        if about is not None:
            message = "%s: %s" % (about, message)
        if text:
            message = "%s: %s" % (message, text)
        super(BrokerError, self).__init__(message)
        self.code, self.name, self.retriable, self.about, self.text = code, name, retriable, about, text


class AuthorizationError(BrokerError):
    """The broker refuses this principal the topic, group, cluster or transactional id."""


class InvalidTopicError(BrokerError):
    """A topic's name that no broker accepts."""


class UnknownTopicError(BrokerError):
    """A topic or partition that doesn't exist, or that this principal may not know of."""
