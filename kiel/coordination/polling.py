"""Whether the application is here: it waits for a batch, and has none in its hands."""
# How often it is said again that it isn't, where calls end one after another.
SAY_AGAIN_SECONDS = 0.5


class Polling(object):
    """Tells when the application comes and goes, with calls for several topics at once.

    While one coroutine waits for a batch another one may have a batch in its hands. So a rebalance waits until
    none is, but no longer than `drain_seconds`.

    :param now: a function that tells the time, in seconds
    :param is_waiting: whether any call is under way
    :param is_holding: whether any batch is in the application's hands
    :param came: called when the application waits and has none in its hands
    :param went: called when it doesn't any more, and now and then when calls end one after another
    """

    def __init__(self, loop, now, is_waiting, is_holding, drain_seconds, came, went):
        self._loop, self._now = loop, now
        self._is_waiting, self._is_holding, self._drain_seconds = is_waiting, is_holding, drain_seconds
        self._came, self._went = came, went
        self.is_here = self.is_awaited = False
        self._taking = set()
        self._went_at, self._created_at = float("-inf"), now()
        self._drain_timer, self._is_overdue = None, False

    def looks(self, key, takes):
        """A call looks for records, and is about to take some, or not."""
        if takes:
            if self.is_awaited:
                # It has come back for more: what a rebalance waits for, though there is something else to hand out.
                self.consider()
            self._taking.add(key)
            self._go()
        else:
            self._taking.discard(key)
            self.consider()

    @property
    def is_free(self):
        """Whether it has no batch in its hands, nor is about to get one."""
        return not (self._taking or self._is_holding())

    @property
    def absent_seconds(self):
        """How long the application has been busy with a batch, or has not asked for one."""
        return 0.0 if self.is_here else self._now() - max(self._went_at, self._created_at)

    def ended(self, key):
        """A call has ended, whatever with."""
        self._taking.discard(key)
        self._go(again=True)
        self.consider()

    def consider(self):
        """See whether the application is here now."""
        if (self._is_overdue or self.is_free) and not self.is_here and self._is_waiting():
            self.is_here = True
            self._came()

    def _go(self, again=False):
        now = self._now()
        if self.is_here or (again and now - self._went_at >= SAY_AGAIN_SECONDS):
            self.is_here, self._went_at = False, now
            self._went()

    def await_application(self, waits):
        """Say whether a rebalance waits for the application; this is said again and again."""
        self.is_awaited = waits
        if waits and self._drain_timer is None and not self._is_overdue:
            self._drain_timer = self._loop.call_later(self._drain_seconds, self._overdue)
        elif not waits:
            self.stop()

    def _overdue(self):
        self._drain_timer, self._is_overdue = None, True
        self.consider()

    def stop(self):
        self._is_overdue = False
        if self._drain_timer is not None:
            self._loop.remove_timeout(self._drain_timer)
            self._drain_timer = None
