"""Distinguishes an unreadable record batch from a failure of the code that decodes it."""

from kiel import exc
from kiel.runtime.stored_errors import without_frames

# The errors with which kiel itself refuses a batch
UNREADABLE = (exc.MissingDependencyError, exc.ProtocolError, exc.UnsupportedCodecError, exc.UnsupportedVersionError)

# Every other BaseException is a decoding failure. A Rust extension's panic, for example, is not an Exception.
INTERRUPTS = (KeyboardInterrupt, SystemExit, GeneratorExit)

_UNEXPECTED = (
    "decoding failed with %s(%s). The records may be valid, so do not skip them; check the available memory and the "
    "installed compression packages (the snappy codec requires python-snappy, not snappy)"
)


def decoding_error(topic: str, partition: int, offset: int, cause: BaseException) -> exc.RecordError:
    """Return the error to report. Applications may skip a CorruptRecordError, so an unexpected `cause` is not one."""
    cause = without_frames(cause)
    if isinstance(cause, UNREADABLE):
        return exc.CorruptRecordError(topic, partition, offset, cause)
    error = exc.RecordError(topic, partition, offset, _UNEXPECTED % (type(cause).__name__, cause))
    error.cause = cause
    return error
