"""Classifies the errors of consumers: those that a fetch retries, and those that end a loop or ``process()``.

The error table applies, except for two codes that mean something different to a producer.
"""

from kiel import exc
from kiel.exc import BrokerConnectionError, BrokerError
from kiel.protocol import errors
lazy from kiel.exc import KielError

# Retriable here: reads have no side effects, and the next request may succeed.
UNKNOWN_SERVER_ERROR = errors.named("UNKNOWN_SERVER_ERROR").code

# Not retriable here: the broker's log is damaged, so the fetch fails until the log is repaired or the batch is skipped.
# For a producer, it means that a batch was damaged in transit.
CORRUPT_MESSAGE = errors.named("CORRUPT_MESSAGE").code

# Only a change to the program or its installation fixes these. An operator can create a topic or grant an ACL.
_NON_RETRIABLE = (
    exc.ConfigurationError,
    exc.DecompressionLimitError,
    exc.InvalidTopicError,
    exc.MissingDependencyError,
    exc.UnsupportedCodecError,
    exc.UnsupportedVersionError,
    exc.UsageError,
    NotImplementedError,
)
# The coordinator rejects this member's own settings. Its other refusals may end when another member leaves.
_NON_RETRIABLE_NAMES = {
    "FENCED_INSTANCE_ID",
    "INVALID_GROUP_ID",
    "INVALID_REGULAR_EXPRESSION",
    "INVALID_SESSION_TIMEOUT",
    "UNSUPPORTED_ASSIGNOR",
}


def is_non_retriable(error: BaseException) -> bool:
    """Whether the error of a consumer's call ends ``consume_until_closed()`` and ``process()``."""
    cause = error.cause if isinstance(error, exc.CorruptRecordError) else error
    return isinstance(cause, _NON_RETRIABLE) or (isinstance(cause, BrokerError) and cause.name in _NON_RETRIABLE_NAMES)


def passes(error: KielError) -> bool:
    """Whether to retry the request without reporting the error to the application."""
    if isinstance(error, BrokerError):
        return error.retriable or error.code == UNKNOWN_SERVER_ERROR
    return isinstance(error, BrokerConnectionError) and not error.permanent
