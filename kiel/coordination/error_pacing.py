"""What a group has to tell the application, at a pace that an application which goes on whatever it hears can bear."""

from kiel.runtime.stored_errors import reset_traceback

# The same error is told again no sooner than this.
AGAIN_SECONDS = 1.0


class ErrorPacing(object):
    """One error at a time, the newest; times are in seconds. The first of a kind is told at once."""

    def __init__(self):
        self.error = None
        self._told = None  # the kind of error that was told last
        self._told_at = float("-inf")

    def put(self, error):
        """Have this told in place of whatever wasn't told yet; gives whether there was nothing, or it was another."""
        before, self.error = self.error, error
        return before is None or _kind(before) != _kind(error)

    def pause(self, now):
        """How long it is until what there is may be told."""
        if self.error is None or _kind(self.error) != self._told:
            return 0
        return max(0, self._told_at + AGAIN_SECONDS - now)

    def is_due(self, now):
        return self.error is not None and self.pause(now) <= 0

    def take(self, now):
        """The error that is to be raised now, or None."""
        if not self.is_due(now):
            return None
        error, self.error = self.error, None
        self._told, self._told_at = _kind(error), now
        return reset_traceback(error)


def _kind(error):
    return type(error), getattr(error, "code", None)
