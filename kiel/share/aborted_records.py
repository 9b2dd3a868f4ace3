"""Reports a share partition that Kafka has stalled behind aborted records.

Under ``read_committed``, Kafka 4.4 discards aborted records when it fetches them, but moves the partition's start
offset only after an acknowledgement. Once they fill the delivery window, no record is left to acknowledge. No response
reports that. A reset to the next committed record ends the stall, however large the transaction was.

A worker looks up the end offsets of its idle partitions. Only if one has grown by more than a window do temporary
clients read the group's start offset, and then the records that follow it.

Kafka stores no start offset before a partition's first acknowledgement. Unless the group starts at "earliest", a
worker then finds only the transactions that follow its first check.
"""

import asyncio
import contextlib
import dataclasses
import shlex
from collections.abc import AsyncGenerator, Callable
from typing import Any

from tornado import gen

from kiel.clients.admin import Admin
from kiel.clients.single import SingleConsumer
from kiel.consuming.offsets.offsets import build_requests, merge
from kiel.exc import DeadlineError, KielError
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import LATEST
from kiel.runtime import clock, escaping, futures
from kiel.runtime.log_once import LogOnce
from kiel.share.delivery_limit import WINDOW_CONFIG
from kiel.share.fetcher import ShareFetcher
from kiel.share.lock_tracker import SharePartition

log = escaping.logger(__name__)

CHECK_SECONDS = 10.0
WARNING_SECONDS = 60.0

# Kafka stores the start offset before it applies an acknowledgement, so that can trail by a window and a fetch.
TRAILING_WINDOWS = 2

STALLED = (
    "share group %s: %s[%d] is stalled, because the aborted records at offsets %d to %d fill its delivery window (%s). "
    "Let the workers finish the earlier records, stop them all, run `%s`, and start them again"
)


@dataclasses.dataclass
class _Partition:
    fetches: int = 0  # those that had acquired records by the previous check
    first_end: int | None = None  # the first end offset that this worker has seen
    clear_until: int = 0  # no stall can begin before this offset
    searched: range = range(0)  # from the start offset to the end offset, at the latest search
    aborted: range | None = None  # the offsets that stall the partition; a committed record follows them


class AbortedRecordMonitor:
    """:param client_settings: returns the settings for a temporary client"""

    def __init__(self, fetcher: ShareFetcher, client_settings: Callable[[], dict[str, Any]]) -> None:
        self._fetcher = fetcher
        self._client = fetcher.client
        self._client_settings = client_settings
        self._partitions: dict[SharePartition, _Partition] = {}
        self._warnings = LogOnce(log, WARNING_SECONDS)

    def health(self) -> dict[str, dict[int, dict[str, int]]]:
        """Return {topic: {partition: {"offset", "next_offset"}}} for the stalled partitions."""
        found: dict[str, dict[int, dict[str, int]]] = {}
        for tp, each in self._partitions.items():
            if each.aborted is not None:
                status = {"offset": each.aborted.start, "next_offset": each.aborted.stop}
                found.setdefault(tp.topic, {})[tp.partition] = status
        return found

    @gen.coroutine
    def run(self) -> Any:
        """Check the idle partitions until the consumer closes."""
        tasks = self._fetcher.tasks
        while True:
            began = clock.now()
            yield tasks.sleep_unless_closing(CHECK_SECONDS)
            if self._client.closing:
                return
            ends = yield self._find_suspects(self._idle_since(began))
            if ends and not self._client.closing:
                checking = asyncio.create_task(self._check_all(ends), eager_start=False)
                tasks.cancel_on_close([checking])
                yield futures.ended([checking])
                if not checking.cancelled():
                    checking.result()

    def _idle_since(self, began: float) -> list[SharePartition]:
        """Return the partitions that were fetched without a result, and of which this worker holds no record."""
        fetcher = self._fetcher
        self._partitions = {tp: self._partitions.get(tp) or _Partition() for tp in fetcher.started}
        idle = []
        for link in fetcher.links.values():
            for tp in link.assigned & fetcher.started:
                state = self._partitions[tp]
                counts = fetcher.consumed.get(tp[:2])
                fetches = 0 if counts is None else counts["fetches"]
                if fetches != state.fetches:
                    state.fetches = fetches
                    state.aborted = None
                elif link.fetched_at >= began and tp not in link.locks.held:
                    idle.append(tp)
        return idle

    @gen.coroutine
    def _find_suspects(self, idle: list[SharePartition]) -> Any:
        """Return {partition: last stable offset} for those that may be stalled. A failed lookup is repeated later."""
        if not idle:
            return {}
        wanted = {tp[:2]: LATEST for tp in idle}
        requests = build_requests(wanted, self._client.cluster.leader, read_committed=True)
        found = merge(wanted, requests, (yield self._client.send(requests)))
        ends = {}
        for tp in idle:
            end = found.get(tp[:2])
            if end is None or isinstance(end, KielError):
                continue
            state = self._partitions[tp]
            if state.first_end is None:
                state.first_end = end.offset
            if end.offset - state.clear_until > self._fetcher.limit.window:
                ends[tp] = end.offset
        return ends

    async def _check_all(self, ends: dict[SharePartition, int]) -> None:
        try:
            for tp, start in (await self._start_offsets(ends)).items():
                await self._check(tp, range(start, ends[tp]))
        except KielError as error:
            text = "share group %s: cannot check whether aborted records stall a partition; retrying: %s"
            log.info(text, self._client.group_name, error)

    async def _start_offsets(self, ends: dict[SharePartition, int]) -> dict[SharePartition, int]:
        """Return the offset of each partition from which records may be unfinished and aborted ones can stall it."""
        group = self._client.group_name
        async with Admin(**self._client_settings()) as admin:
            configs = {name: each.value for name, each in (await admin.describe_configs("group", group))[group].items()}
            if configs.get("share.isolation.level") != "read_committed":
                return ends
            committed = await admin.committed(group)
            logs = await admin.list_offsets(by_topic([tp[:2] for tp in ends]))
        starts = {}
        for tp in ends:
            start = committed.get(tp.topic, {}).get(tp.partition)
            if start is None and configs.get("share.auto.offset.reset") != "earliest":
                start = self._partitions[tp].first_end
            log_start, _ = logs[tp.topic][tp.partition]
            starts[tp] = max(start or 0, log_start)
        return starts

    async def _check(self, tp: SharePartition, offsets: range) -> None:
        state = self._partitions[tp]
        state.clear_until = max(state.clear_until, offsets.start)
        is_still_stalled = state.aborted is not None and offsets.start == state.searched.start
        if not is_still_stalled and offsets != state.searched:
            state.aborted = await self._search(tp, offsets)
            state.searched = offsets
        if state.aborted is not None:
            self._warn(tp, state.aborted)

    async def _search(self, tp: SharePartition, offsets: range) -> range | None:
        """Return the first run of aborted offsets that fills a window, if it is near the start and a record waits."""
        state = self._partitions[tp]
        window = self._fetcher.limit.window
        limit = offsets.start + TRAILING_WINDOWS * window
        if state.clear_until > limit or offsets.stop - state.clear_until <= window:
            return None
        unsearched = range(state.clear_until, offsets.stop)
        async with contextlib.aclosing(self._record_offsets(tp, unsearched, "read_committed")) as committed:
            async for offset in committed:
                gap = range(state.clear_until, offset)
                # Compaction leaves gaps too, and Kafka passes those.
                if len(gap) >= window and await self._has_records(tp, gap):
                    return gap
                state.clear_until = offset + 1
                if state.clear_until > limit:
                    break
        return None

    async def _has_records(self, tp: SharePartition, offsets: range) -> bool:
        async with contextlib.aclosing(self._record_offsets(tp, offsets, "read_uncommitted")) as found:
            return await anext(found, None) is not None

    async def _record_offsets(self, tp: SharePartition, offsets: range, isolation_level: Any) -> AsyncGenerator[int]:
        """Yield those of the `offsets` that have a record."""
        async with SingleConsumer(
            deserializer=bytes,
            partitions={tp.topic: [tp.partition]},
            isolation_level=isolation_level,
            max_decompressed_bytes=self._client.max_decompressed_bytes,
            **self._client_settings(),
        ) as reader:
            reader.cluster.forbid_topic_creation()
            await reader.determine_offsets(tp.topic, reader.BEGINNING)
            reader.seek(tp.topic, tp.partition, offsets.start)
            finished = reader.stop_at(tp.topic, {tp.partition: offsets.stop})
            deadline = clock.now() + self._client.api_timeout_ms / 1000.0
            while not finished.done():
                if clock.now() >= deadline:
                    raise DeadlineError("could not read %s[%d] in time (api_timeout_ms)" % tp[:2])
                records = await reader.consume_records(tp.topic)
                reader.acknowledge(tp.topic)
                for record in records:
                    yield record.offset
            finished.result()

    def _warn(self, tp: SharePartition, aborted: range) -> None:
        group = self._client.group_name
        target = "--offsets=%s:%d=%d" % (tp.topic, tp.partition, aborted.stop)
        arguments = [target, "--", group] if group.startswith("-") else [group, target]
        command = shlex.join(["kiel", "groups", "reset", *arguments])
        self._warnings.warning(STALLED, group, *tp[:2], aborted.start, aborted[-1], WINDOW_CONFIG, command, key=tp)
