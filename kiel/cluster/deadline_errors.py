"""The error of a call that checks its deadline between requests, so that an unanswered request can outlast it."""

from kiel.exc import DeadlineError, RequestTimeoutError
from kiel.runtime import clock

_REMEDY = ". The call waits for a request in flight; lower request_timeout_ms to fail sooner"


def timed_out(operation: str, began: float, cause: Exception) -> DeadlineError:
    """Return a DeadlineError that states the time since `began`."""
    text = "%s timed out after %d ms, with no time left for a retry (api_timeout_ms): %s"
    text %= (operation, 1000 * (clock.now() - began), str(cause))
    # A NoBrokersError wraps the error of one broker.
    if isinstance(getattr(cause, "cause", cause), RequestTimeoutError):
        text += _REMEDY
    return DeadlineError(text, cause)
