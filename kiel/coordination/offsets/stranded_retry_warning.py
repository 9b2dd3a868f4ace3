"""Warns about records that ``process()`` left in retry topics which this consumer does not read.

Their source offsets are committed, so ``consume()`` never delivers them. The check costs no request unless
``process()`` made the last commit of an assigned partition.
"""

import re
from typing import Any

from tornado import gen

from kiel.coordination.offsets import LANE
from kiel.exc import KielError
from kiel.protocol.list_offsets import LATEST
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from kiel.runtime import escaping
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# The prefix of the commit metadata that process() writes
MARK = "kiel1:"

# The delay in the name of a retry topic
DELAY = re.compile(r"(?<![^._-])(\d+)(m?)s(?![^._-])")

MAX_ATTEMPTS = 5


def warn(group: str, lags: dict[TP, int]) -> None:
    """Log a warning for each retry topic with lag."""
    totals: dict[str, int] = {}
    for (topic, _), lag in lags.items():
        if lag > 0:
            totals[topic] = totals.get(topic, 0) + lag
    for topic, total in sorted(totals.items()):
        text = "group %s: up to %d records are left waiting in retry topic %s; consume() does not deliver them. "
        log.warning(text + "Run process() with the same topics and retry_topic to drain it", group, total, topic)


class StrandedRetryWarning:
    """Checks the group of a GroupContext once."""

    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._is_checked = False

    def note_commit(self, metadata: str | None) -> None:
        """Start the check if process() wrote this commit metadata."""
        if not self._is_checked and metadata and metadata.startswith(MARK):
            self._is_checked = True
            self._group.tasks.spawn(self._check())

    @gen.coroutine
    def _check(self) -> Any:
        group = self._group
        attempt = 0
        while not group.client.closing:
            try:
                lags = yield self._lags()
            except KielError as error:
                log.info("group %s: cannot check for records in retry topics: %s", group.name, error)
                attempt += 1
                if attempt == MAX_ATTEMPTS:
                    return
                yield group.tasks.sleep_unless_closing(group.tasks.backoff(attempt))
            else:
                warn(group.name, lags)
                return

    @gen.coroutine
    def _lags(self) -> Any:
        group = self._group
        broker_id = yield group.coordinator.wait()
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=group.name, topics=None)])
        result = (yield group.client.send({broker_id: request}, lane=LANE))[broker_id]
        if isinstance(result, KielError):
            raise result
        unread = {topic for topic, _ in result.committed if DELAY.search(topic)}.difference(group.subscription.topics)
        unread -= group.assignment.engine.side_topics_in(unread)
        offsets = {
            tp: committed.offset
            for tp, committed in result.committed.items()
            if tp[0] in unread and committed is not None and not isinstance(committed, KielError)
        }
        ends = (yield group.find_offsets(dict.fromkeys(offsets, LATEST), in_part=True)) if offsets else {}
        return {tp: end.offset - offsets[tp] for tp, end in ends.items()}
