"""Commits what the OffsetTracker says, whenever there is something new."""
from __future__ import annotations

import asyncio
import logging
from typing import Any, Callable, Dict, Optional, Set

from kiel import clock, futures
from kiel.exc import CommitFailedError, FencedError, KielError, TransactionAbortedError
from kiel.processing import commit_metadata
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.outbox import Outbox
from kiel.processing.partition import TP, Commit
from kiel.processing.waiting import until_set

log = logging.getLogger(__name__)

# One commit takes no longer before it is looked whether it still holds: a rebalance may wait for the next one.
COMMIT_SECONDS = 1.0

# After one that failed it is tried again so soon.
RETRY_SECONDS = 0.2

_TEXT_TOO_LARGE = "OFFSET_METADATA_TOO_LARGE"

# The last commit before partitions are given up is tried for so long.
LAST_SECONDS = 3.0

# Where all that is done doesn't fit into a text that brokers take, it may in a while: for so long that is waited for.
TOO_LONG_SECONDS = 30.0


class Committer:
    """:param consumer: the consumer in a group, connected
    :param group: its Group
    """

    def __init__(self, consumer: Any, group: Any, tracker: OffsetTracker) -> None:
        self._consumer, self._group, self._tracker = consumer, group, tracker
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()

    def wake(self) -> None:
        """There may be something to commit."""
        self._changed.set()

    async def run(self, committed: Callable[[], Any]) -> None:
        """Commit, but not more often than the consumer is set to, and say so: what waits for that may start."""
        is_failing = False
        while True:
            await self._changed.wait()
            self._changed.clear()
            try:
                await self._commit()
                is_failing = False
            except KielError as error:
                if not (is_failing or isinstance(error, CommitFailedError)):
                    log.warning("group %s: offset commit failed; retrying: %s", self._group.name, error)
                is_failing = True
                self._changed.set()
                await asyncio.sleep(RETRY_SECONDS)
            committed()
            await self._pause(self._consumer.auto_commit_interval_ms / 1000.0)

    async def _pause(self, seconds: float) -> None:
        """Let some time pass between two commits."""
        await asyncio.sleep(seconds)

    async def commit_last(self) -> None:
        """Commit what is done before its partitions go."""
        end = clock.now() + LAST_SECONDS
        while True:
            try:
                return await self._commit()
            except KielError as error:
                if isinstance(error, (CommitFailedError, FencedError)) or clock.now() > end:
                    text = "group %s: the final offset commit failed; uncommitted records will be redelivered: %s"
                    log.warning(text, self._group.name, error)
                    return
                await asyncio.sleep(RETRY_SECONDS)

    async def _commit(self) -> None:
        async with self._lock:
            await self._commit_now()

    async def _commit_now(self) -> None:
        offsets, made = self._group.offsets, self._tracker.commits()
        if not made:
            return
        done: Set[TP] = set()
        try:
            await offsets.commit(
                {tp: commit.offset for tp, commit in made.items()},
                {tp: commit.text or offsets.default_metadata for tp, commit in made.items()},
                COMMIT_SECONDS,
                done,
            )
        finally:
            # (One that fails holds up no other.)
            self._confirm({tp: made[tp] for tp in done})

    def _confirm(self, made: Dict[TP, Commit]) -> None:
        refused = self._group.offsets.shortest_refused_text
        if refused is not None and refused <= self._tracker.max_characters:
            # The brokers take less text than usual, and have left it out.
            self._tracker.limit_metadata(refused // 2)
            self._changed.set()
        for tp, commit in made.items():
            if refused is None or len(commit.text) < refused:
                self._tracker.confirm(tp, commit)


class TransactionalCommitter(Committer):
    """Commits along with what records have brought about, which `outbox` has.

    So nothing that is done may be missing in a text. The first one, before any handler starts, is as long as may be,
    which shows how much brokers take.
    """

    def __init__(self, consumer: Any, group: Any, tracker: OffsetTracker, outbox: Outbox) -> None:
        super().__init__(consumer, group, tracker)
        self._outbox = outbox
        self._hurried = asyncio.Event()
        self._is_known = False  # how much text brokers take
        self._refused_since: Optional[float] = None

    def hurry(self) -> None:
        """The transaction can't be committed, and others wait for the next one."""
        self._hurried.set()
        self.wake()

    async def _pause(self, seconds: float) -> None:
        await until_set(self._hurried, seconds)

    async def commit_last(self) -> None:
        try:
            # (What is under way goes on: see _commit.)
            await asyncio.wait_for(super().commit_last(), LAST_SECONDS)
        except asyncio.TimeoutError:
            text = "group %s: the outcome of the final transaction is unknown; uncommitted records will be redelivered"
            log.warning(text, self._group.name)

    async def _commit(self) -> None:
        # (What is cancelled may be committed all the same.)
        await asyncio.shield(futures.keep_quiet(asyncio.ensure_future(super()._commit())))

    async def _commit_now(self) -> None:
        made: Dict[TP, Commit] = {}

        def make() -> Dict[TP, Commit]:
            nonlocal made
            made = self._tracker.commits()
            return made if self._is_known else self._with_padding(made)

        while True:
            try:
                await self._outbox.commit(make)
                break
            except TransactionAbortedError as error:
                if getattr(error.cause, "name", None) != _TEXT_TOO_LARGE:
                    raise
                if not self._lower_limit(max(len(commit.text) for commit in made.values())):
                    raise
        if made:
            self._is_known, self._refused_since = True, None
        for tp, commit in made.items():
            self._tracker.confirm(tp, commit)

    def _with_padding(self, made: Dict[TP, Commit]) -> Dict[TP, Commit]:
        """The same, but for one text that says no more, and is as long as may be."""
        longer = dict(made)
        for tp, (offset, text) in list(made.items())[:1]:
            longer[tp] = Commit(offset, commit_metadata.padded(offset, text, self._tracker.max_characters))
        return longer

    def _lower_limit(self, longest: int) -> bool:
        """The brokers take less text: gives whether the same is shorter at once; `longest` is what it needed."""
        most = self._tracker.max_characters
        if not self._is_known and longest < most:
            self._tracker.limit_metadata(most // 2)
            return True
        # What is done is to be told. Nothing starts now that would make that longer, and what ends may make it shorter.
        self._tracker.limit_metadata(min(most, longest // 2))
        now = clock.now()
        if self._refused_since is None:
            self._refused_since = now
        elif now - self._refused_since > TOO_LONG_SECONDS:
            text = "group %s: process() needs %d characters of commit metadata, more than the brokers accept; "
            text += "raise their offset.metadata.max.bytes (default 4096)"
            self._outbox.fail(KielError(text % (self._group.name, longest)))
        return False
