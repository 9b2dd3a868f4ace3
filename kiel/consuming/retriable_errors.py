"""Classifies partition errors for consumers.

The error table applies, except for two codes that mean something different to a producer.
"""

from kiel.exc import BrokerConnectionError, BrokerError
from kiel.protocol import errors
lazy from kiel.exc import KielError

# Retriable here: reads have no side effects, and the next request may succeed.
UNKNOWN_SERVER_ERROR = errors.named("UNKNOWN_SERVER_ERROR").code

# Not retriable here: the broker's log is damaged, so the fetch fails until the log is repaired or the batch is skipped.
# For a producer, it means that a batch was damaged in transit.
CORRUPT_MESSAGE = errors.named("CORRUPT_MESSAGE").code


def passes(error: KielError) -> bool:
    """Whether to retry the request without reporting the error to the application."""
    if isinstance(error, BrokerError):
        return error.retriable or error.code == UNKNOWN_SERVER_ERROR
    return isinstance(error, BrokerConnectionError) and not error.permanent
