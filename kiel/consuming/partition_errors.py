"""What it means to whoever reads a partition that a broker refuses to tell something of it.

The error table's reactions hold for that, except for two codes that say something else here than to a producer.
"""
from kiel.exc import BrokerConnectionError, BrokerError
from kiel.protocol import errors

if False:  # for type checkers alone: Python 2.7 has no such module
    from kiel.exc import KielError  # noqa: F401

# A broker that fails at one request may answer the next one, which changes nothing.
UNKNOWN_SERVER_ERROR = errors.named("UNKNOWN_SERVER_ERROR").code

# The broker's own copy of the log is damaged, so the same fetch ends the same way until somebody mends that, or passes
# over it. (To a producer it says that a batch was damaged on its way.)
CORRUPT_MESSAGE = errors.named("CORRUPT_MESSAGE").code


def passes(error):
    # type: (KielError) -> bool
    """Whether the same may be asked for again, and the application needn't hear of it."""
    if isinstance(error, BrokerError):
        return error.retriable or error.code == UNKNOWN_SERVER_ERROR
    return isinstance(error, BrokerConnectionError) and not error.permanent
