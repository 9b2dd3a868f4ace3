"""The member's side of ``kiel groups skip``: skips a failing record when an operator confirms it.

The command and the member take turns committing the record's offset under the group id ``GROUP.kiel-skip``, with the
commit metadata REQUESTED, READY, CONFIRMED and SKIPPED. The last three end with a token that the member draws for one
record's run of failures. A request that nobody confirms therefore skips nothing, and a confirmation cannot apply after
a rewind, in a recreated topic or on another member. No step depends on a clock.
"""

import collections
import random
from collections.abc import Callable
from shlex import quote as shlex_quote
from typing import Any

from tornado import gen

from kiel import clock, escaping
from kiel.coordination.skips.skip_channel import CONFIRMED, GROUP_SUFFIX, READY, REQUESTED, SKIPPED, SkipChannel
from kiel.exc import AuthorizationError, KielError
lazy from kiel.background_tasks import BackgroundTasks
lazy from kiel.consuming.assignment import Assignment
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.partition import PartitionReader
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# A member looks for requests at this interval, whatever the backoff, once a record has been failing for as long.
POLL_SECONDS = 2.0

# Brokers log each request that their ACLs deny.
DENIED_POLL_SECONDS = 10.0

_Failure = collections.namedtuple("_Failure", "since token source is_failing skip")


class SkipRequests:
    """:param is_owner: returns whether the member may commit a partition now"""

    def __init__(
        self,
        group: str,
        client: Consumer,
        tasks: BackgroundTasks,
        assignment: Assignment,
        is_owner: Callable[[TP], bool],
    ) -> None:
        self._group = group
        self._client = client
        self._tasks = tasks
        self._assignment = assignment
        self._is_owner = is_owner
        self._channel = SkipChannel(client, group)
        self._is_denied = False  # whether the brokers denied the latest poll
        self._failures: dict[tuple[TP, int], _Failure] = {}
        self._confirmed: set[str] = set()  # the tokens of the latest poll
        self._replies: dict[TP, tuple[int, str]] = {}  # not stored yet
        self._is_polling = False

    def advice(self, tp: TP, offset: int) -> str:
        """Return the sentence with the command, for the log line of a failing record."""
        words = [shlex_quote(self._group), "%s:%d=%d" % (tp[0], tp[1], offset)]
        if self._group.startswith("-") or tp[0].startswith("-"):
            words.insert(0, "--")
        text = ". To skip only this record, run `kiel groups skip %s`" % " ".join(words)
        if self._is_denied:
            text += " after granting this member the Read permission on group %s" % (self._group + GROUP_SUFFIX)
        return text

    def failed(
        self, tp: TP, offset: int, is_failing: Callable[[], bool], skip: Callable[[], bool], source: TP | None = None
    ) -> None:
        """Report a failed attempt at one record, once its retry is scheduled. This may call `skip` at once.

        :param is_failing: returns whether the record is still being retried
        :param skip: skips the record and returns True, or returns False if that is unsafe now, as during an attempt
        :param source: the assigned partition, if `tp` is in a retry topic
        """
        failure = _Failure(clock.now(), "%016x" % random.getrandbits(64), source or tp, is_failing, skip)
        before = self._failures.get((tp, offset))
        if before is not None and before.is_failing():
            failure = failure._replace(since=before.since, token=before.token)
        self._failures[tp, offset] = failure
        if failure.token in self._confirmed:
            self._skip(tp, offset)
        if not self._is_polling:
            self._is_polling = True
            self._tasks.spawn(self._run())

    def seek_past(self, reader: PartitionReader, offset: int) -> Callable[[], bool]:
        """Return the `skip` function for a reader's next record."""
        assignment = self._assignment
        tp = reader.topic, reader.partition
        failed_at = reader.progress.moves, reader.position

        def skip() -> bool:
            is_unmoved = assignment.reader(tp) is reader and (reader.progress.moves, reader.position) == failed_at
            # A seek acknowledges all earlier records, so none of them may be unfinished.
            batches = assignment.batches
            is_in_batch = reader.partition in batches.unacked(reader.topic)
            is_in_transaction = batches.taken is not None and tp in batches.taken.first
            is_in_call = any(call.delivery.has_records_of([tp]) for call in assignment.calls.values())
            if not is_unmoved or is_in_batch or is_in_transaction or is_in_call:
                return False
            assignment.seek(reader, offset + 1)
            return True

        return skip

    @gen.coroutine
    def _run(self) -> Any:
        seconds = POLL_SECONDS
        try:
            while self._failures or self._replies:
                yield self._tasks.sleep_unless_closing(seconds)
                if self._client.closing:
                    return
                try:
                    yield self._poll()
                    self._is_denied = False
                except KielError as error:
                    log.debug("group %s: cannot check for skip requests: %s", self._group, error)
                    self._confirmed = set()
                    self._is_denied = isinstance(error, AuthorizationError)
                seconds = DENIED_POLL_SECONDS if self._is_denied else POLL_SECONDS
        finally:
            self._is_polling = False
            self._channel.disconnect()

    @gen.coroutine
    def _poll(self) -> Any:
        self._failures = {key: each for key, each in self._failures.items() if each.is_failing()}
        tps = {tp for (tp, _), each in self._failures.items() if clock.now() >= each.since + POLL_SECONDS}
        requests = yield self._channel.read(tps)
        self._confirmed = set()
        for tp, (offset, text) in requests.items():
            failure = self._failures.get((tp, offset))
            if failure is None or not self._may_skip(failure):
                continue
            if text == CONFIRMED + failure.token:
                self._confirmed.add(failure.token)
                self._skip(tp, offset)
            elif text != READY + failure.token and text.startswith((REQUESTED, READY, CONFIRMED)):
                # Another token is that of the partition's previous owner.
                self._replies[tp] = offset, READY + failure.token
        replies, self._replies = self._replies, {}
        unstored = yield self._channel.write(replies)
        for tp in unstored:
            self._replies.setdefault(tp, replies[tp])

    def _may_skip(self, failure: _Failure) -> bool:
        return self._is_owner(failure.source) and failure.is_failing()

    def _skip(self, tp: TP, offset: int) -> None:
        failure = self._failures[tp, offset]
        if not (self._may_skip(failure) and failure.skip()):
            return
        del self._failures[tp, offset]
        self._confirmed.discard(failure.token)
        self._replies[tp] = offset, SKIPPED + failure.token
        self._client.skipped[tp[0]] += 1
        self._assignment.fetcher.holds.skipped[tp[0]] += 1
        text = "group %s: skipped %s[%d] at offset %d, as requested with `kiel groups skip`"
        log.warning(text, self._group, tp[0], tp[1], offset)
