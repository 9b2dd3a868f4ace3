"""Notices that the IOLoop is held, for how long and where."""
import logging
import os
import sys
import threading
import traceback

from kiel.runtime import clock

log = logging.getLogger(__name__)

# A sign of life of the loop so many times in the time that is too long, but no closer than that (in seconds).
BEATS = 4
LEAST_BEAT = 0.05

# A loop that is held no longer than this (in seconds) isn't worth a word, whatever the heartbeat's interval.
LEAST_SECONDS = 0.2

# So many frames: requests and its like are a dozen deep, and the application's are above them.
FRAMES = 16


class Watchdog(object):
    """Warns when the loop is held for so long that heartbeats are late, once each time.

    That is longer than `heartbeat_seconds`, or than a third of `session_seconds` if that is less: in time to see
    what it was before the group throws the member out.

    The loop begins a new turn here again and again. A thread looks at it as often. When a turn lasts
    too long, it warns and tells where the loop's thread is at that moment; when the loop goes on, that says how
    long it was in all. The thread logs and does nothing else. It adds up only such time as it was itself awake
    in: when the whole process stands still (SIGSTOP, a machine that sleeps) no code is to blame. The loop tells that
    afterwards, without saying where.

    A loop with much to do isn't held: what counts is one turn of it, not how late this or that is.
    """

    def __init__(self, loop, group, heartbeat_seconds, session_seconds):
        self._loop = loop
        self.session_seconds = session_seconds
        self._long_block_ended_at = float("-inf")
        self._limit = max(LEAST_SECONDS, min(heartbeat_seconds, session_seconds / 3.0))
        self._beat = max(LEAST_BEAT, self._limit / BEATS)
        self._late = "heartbeats of group %s are late; after %.1f s without one the coordinator removes this member" % (
            group, session_seconds,
        )
        self._alarm = clock.Alarm(loop, self._end_turn)
        self._turn = self._thread_id = self._process = None
        self._has_thread = False
        self._over = threading.Event()

    def start(self):
        self._process = os.getpid()
        self._begin_turn()
        try:
            threading.Thread(target=self._watch, name="kiel-watchdog", daemon=True).start()
        except RuntimeError as error:
            # A subinterpreter allows no daemon thread.
            log.info("a blocked event loop will be reported without its stack: %s", error)
        else:
            self._has_thread = True

    def stop(self):
        self._alarm.stop()
        # In a forked child there is no thread, and it may have had the Event's lock.
        if self._process == os.getpid():
            self._over.set()

    # -- on the loop

    def has_risked_session(self, seconds):
        """Whether the event loop was blocked for more than half the session timeout during the last `seconds`."""
        if seconds <= self.session_seconds / 2:
            return False
        now = clock.now()
        return now - self._turn.began > self.session_seconds / 2 or self._long_block_ended_at > now - seconds

    def _begin_turn(self):
        self._turn = _Turn()
        self._thread_id = threading.current_thread().ident
        self._alarm.set_in(self._beat)

    def _end_turn(self):
        if self._process != os.getpid():
            return
        turn = self._turn
        self._begin_turn()
        if self._turn.began - turn.began > self.session_seconds / 2:
            self._long_block_ended_at = self._turn.began
        held = self._turn.began - turn.began - self._beat
        if not turn.claim():
            log.info("the event loop resumed after being blocked for %.1f s", held)
        elif held > self._limit:
            what = "the event loop was blocked"
            if self._has_thread and turn.watched < held / 2:
                what = "this process was stalled (it was suspended, or C code held the GIL)"
            log.warning("%s for %.1f s: %s", what, held, self._late)

    # -- on the thread

    def _watch(self):
        awake = clock.now()
        while not (self._over.wait(self._beat) or self._loop.asyncio_loop.is_closed()):
            turn, since, awake = self._turn, awake, clock.now()
            # It began while the thread slept, or before; more than two beats is no sleep of the thread's own.
            turn.watched += min(awake - max(since, turn.began), 2 * self._beat)
            if turn.watched - self._beat > self._limit and turn.claim():
                self._warn(awake - turn.began - self._beat)

    def _warn(self, held):
        frame = sys._current_frames().get(self._thread_id)
        where = "".join(traceback.format_stack(frame, FRAMES)) if frame is not None else "(its thread has exited)"
        log.warning(
            "the event loop is blocked, for %.1f s so far: %s. Move this code to an executor:\n%s",
            held,
            self._late,
            where,
        )


class _Turn(object):
    """From one sign of life of the loop to the next; ``watched`` is the thread's count of its seconds."""

    def __init__(self):
        self.began = clock.now()
        self.watched = 0.0
        self._claims = [None]

    def claim(self):
        """True for the first who asks, loop or thread: one warning, whatever happens at the same time."""
        try:
            self._claims.pop()
        except IndexError:
            return False
        return True
