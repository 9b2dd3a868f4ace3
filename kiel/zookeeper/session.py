"""Whether a session with ZooKeeper is still there, as far as this side can know; without sockets and clocks.

ZooKeeper ends a session that it has heard nothing of for the session's time-out, and with it the nodes that say what
this member owns. Others take that over at once. So from then on nothing may be handled or committed any more.

But silence doesn't say that the session is over: a ZooKeeper that was started again, or has another leader, gives every
session its whole time-out anew. So what the session holds is kept as it is until ZooKeeper speaks: either it says that
the session is over, or it answers a request, and then the session goes on.

Each member confirms its session with a small write, six times per timeout. It starts counting the timeout somewhat
before its last confirmation, because ZooKeeper's leader learns of activity with a delay. By default, ZooKeeper clamps
the timeout to between 2 and 20 ticks.

When the timeout passes without a confirmation, the member stalls, and logs one warning after 5 s:

- It keeps its partitions, positions and acknowledgements, but calls no callback and returns empty batches.
- It commits nothing, because Kafka would let it overwrite a new owner's offsets. ``commit_offsets()`` waits up to
  ``api_timeout_ms``. ``close()`` waits up to its ``timeout_ms``, then logs the uncommitted partitions.

If the session survived, the member checks its znodes, drops any partition that another member owns, commits and
resumes. If the session expired, it calls ``post_rebalance_callback`` with an empty assignment and rejoins under the
same name. Uncommitted records are redelivered.
"""
import collections

# {(state, word for what happened): next state}
TRANSITIONS = {
    # There is no session that holds anything.
    ("lost", "heard"): "connected",
    ("lost", "suspended"): "lost",
    ("lost", "expired"): "lost",
    ("connected", "heard"): "connected",
    ("connected", "suspended"): "suspended",
    ("connected", "expired"): "lost",
    ("connected", "overdue"): "doubtful",
    # There is no connection, but the session can't have ended yet.
    ("suspended", "heard"): "connected",
    ("suspended", "suspended"): "suspended",
    ("suspended", "expired"): "lost",
    ("suspended", "overdue"): "silent",
    # The time-out is over, but the connection seems to be there: most likely the loop was held, and ZooKeeper, which
    # hears of kazoo's thread all the time, knows more. It is asked.
    ("doubtful", "heard"): "connected",
    ("doubtful", "suspended"): "silent",
    ("doubtful", "expired"): "lost",
    ("doubtful", "overdue"): "silent",
    # The time-out is over, and ZooKeeper can't be asked. Nobody knows for how long that is so.
    ("silent", "heard"): "connected",
    ("silent", "suspended"): "silent",
    ("silent", "expired"): "lost",
}

# States in which the session may be over: what it holds is kept, but nothing is done with it.
IN_DOUBT = ("doubtful", "silent")

# Parts of the time-out. No session's is shorter than two ticks, unless minSessionTimeout says so; and kazoo is never
# quiet for longer than a third.
UNREPORTED, QUIET = 1 / 4.0, 1 / 3.0

# So long (in seconds) it may take until a doubt is removed.
DOUBT_SECONDS = 1.0

_Confirmation = collections.namedtuple("_Confirmation", ("sent", "received"))
_NO_CONFIRMATION = _Confirmation(float("-inf"), float("-inf"))


class Session(object):
    """``state`` is one of the table's; ``session_id`` that of the session which is connected now, or was last.

    :param timeout: the time-out that is asked for, in seconds as all times; ``timeout`` is never more than is granted
    """

    def __init__(self, timeout):
        self.state, self.session_id = "lost", None
        self.timeout = timeout
        self._ends = self._doubted_until = None
        self._reported = _NO_CONFIRMATION  # the latest one that the leader knows of
        self._unreported = collections.deque()  # all later ones

    @property
    def deadline(self):
        """When `tick` has to be called; None for never."""
        if (self.state, "overdue") not in TRANSITIONS:
            return None
        return self._doubted_until if self.state == "doubtful" else self._ends

    @property
    def is_in_doubt(self):
        """Whether it may be over, and ZooKeeper hasn't said so."""
        return self.state in IN_DOUBT

    def is_certain(self, now):
        """Whether what the session holds is held without doubt."""
        return self.state in ("connected", "suspended") and now < self._ends

    def lapses_between(self, start, end):
        """Whether the latest confirmation's validity ends in that period."""
        return self._ends is not None and start < self._ends <= end

    def connected(self, session_id, granted=None):
        """There is a connection, of this session or of a new one, whose time-out is `granted` (None: not known)."""
        if session_id != self.session_id and self.state != "lost":
            self._move("expired")
        if session_id != self.session_id:
            self._reported = _NO_CONFIRMATION
            self._unreported.clear()
        self.session_id = session_id
        if granted is not None:
            self.timeout = min(self.timeout, granted)

    def heard(self, session_id, sent, received):
        """Extend the session by a confirmation, given when it was sent and when kazoo received its response.

        The session is never certain after the leader has expired it, for these reasons:

        1. The leader counts the timeout from the last request that it knows of. A follower reports requests at most
           UNREPORTED after they arrive, but only if it is still connected to the leader.
        2. A confirmation needs a quorum, so its response proves that the follower was connected at `sent`. The leader
           therefore knows of every request that reached the follower UNREPORTED before that.
        3. A request reaches the follower at an unknown time between its sending and its response. The response thus
           decides whether it has been reported, and the timeout counts from the sending.
        4. No confirmation is in flight before a connection, or while the event loop is blocked. If that lasts for
           QUIET, kazoo has sent a handshake or a ping. It does not report their timing, so this step alone assumes
           that the request was not delayed.
        """
        if session_id != self.session_id:
            return
        self._unreported.append(_Confirmation(sent, received))
        reported_until = sent - UNREPORTED * self.timeout
        while self._unreported and self._unreported[0].received <= reported_until:
            self._reported = self._unreported.popleft()
        idle_until = min([reported_until] + [each.sent for each in self._unreported])
        pinged_after = idle_until - QUIET * self.timeout
        if pinged_after > self._reported.received:
            self._ends = pinged_after + self.timeout
        else:
            self._ends = self._reported.sent + self.timeout
        self._move("heard")

    def suspended(self):
        """The connection is gone."""
        self._move("suspended")

    def expired(self):
        """ZooKeeper says that the session is over."""
        self._move("expired")
        self.session_id = None

    def tick(self, now):
        """See what the time has brought."""
        if self.deadline is not None and now >= self.deadline:
            self._move("overdue")
            self._doubted_until = now + DOUBT_SECONDS

    def _move(self, word):
        self.state = TRANSITIONS[self.state, word]
