"""Commits vanished offsets again, as far as ``Member.offset_to_restore`` asks for that.

Once a classic member has joined a group, Kafka counts the retention of all its offsets from when the group became
empty. The commits of GroupedConsumers, and of workers with `partitions`, do not postpone that.
"""

from typing import Any

from tornado import gen

from kiel.coordination.partition_lists import describe
from kiel.exc import KielError
from kiel.groups import verdict
from kiel.protocol import errors
from kiel.runtime import escaping
from kiel.runtime.log_once import LogOnce
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.commits import Committed
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

VANISHED = (
    "group %s: the committed offsets of %s have vanished; committing them again. Kafka expires even recent offsets "
    "if a client has ever joined the group through Kafka, so give such clients another group id, and check the "
    "offsets of stopped consumers. To delete offsets, stop the consumers first"
)
NOT_RESTORED = (
    "group %s: the committed offsets of %s have vanished, so the next owner starts according to auto_offset_reset. "
    "Kafka expires even recent offsets if a client has ever joined the group through Kafka, so give such clients "
    "another group id. Unless you deleted these offsets or their topic, stop the consumers and run "
    "`kiel groups reset %s --workers-stopped %s`"
)


class OffsetRestorer:
    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._log_once = LogOnce(log)

    @gen.coroutine
    def restore(self, tps: set[TP]) -> Any:
        """Restore the offsets of those of `tps` that have none. Return {tp: KielError} for the failures.

        Without a topic id, an offset is only logged. It may belong to a deleted topic of the same name.
        """
        missing, failures = yield self._find_missing(tps)
        identified = {tp for tp in missing if tp[0] in self._group.client.cluster.topic_ids}
        self._log_unrestored(missing - identified)
        if identified:
            failures.update((yield self._commit(identified)))
        return failures

    @gen.coroutine
    def report(self, tps: set[TP]) -> Any:
        """Like ``restore``, but only log the offsets. A job may delete its group before it closes its consumer."""
        missing, failures = yield self._find_missing(tps)
        self._log_unrestored(missing)
        return failures

    def _log_unrestored(self, tps: set[TP]) -> None:
        last = {tp: self._group.member.offset_to_restore(tp) for tp in tps}
        vanished = {tp: committed.offset for tp, committed in last.items() if committed is not None}
        if vanished:
            offsets = " ".join("--offsets %s:%d=%d" % (tp[0], tp[1], vanished[tp]) for tp in sorted(vanished))
            name = self._group.name
            self._log_once.warning(NOT_RESTORED, name, describe(vanished), name, offsets, key=offsets)

    @gen.coroutine
    def _find_missing(self, tps: set[TP]) -> Any:
        """Return the partitions without a committed offset, and {tp: KielError}."""
        offsets = self._group.offsets
        fetched = yield offsets.fetcher.fetch_once(tps, skips_overrides=True)
        failures = {tp: each for tp, each in fetched.items() if isinstance(each, KielError)}
        missing = {tp for tp in tps if fetched[tp] is None}
        if missing:
            # This follows the fetch, so that it sees a topic deletion that has removed the offsets.
            yield offsets.final.check_topics({topic for topic, _ in missing})
        return (missing, failures)

    @gen.coroutine
    def _commit(self, tps: set[TP]) -> Any:
        selected: dict[TP, Committed] = {}

        def select(fetched: dict[TP, Committed | None]) -> dict[TP, Committed]:
            for tp, committed in fetched.items():
                last = self._group.member.offset_to_restore(tp)
                if committed is None and last is not None:
                    selected[tp] = last
            return selected

        failures = yield self._group.offsets.sender.recommit(tps, select)
        deleted = {tp for tp, error in failures.items() if verdict.reaction(error) == errors.REFRESH_METADATA}
        vanished = set(selected) - deleted
        if vanished:
            self._log_once.warning(VANISHED, self._group.name, describe(vanished))
        if not failures:
            self._log_once.discard(VANISHED)
        return failures
