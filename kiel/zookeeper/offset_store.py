"""The persistent ``saved-offsets/TOPIC:N`` znodes. Only a partition's owner reads and writes its znode."""

import itertools
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kazoo.exceptions import KazooException, NodeExistsError, NoNodeError
from tornado import gen

lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper.link import Link

# The number of requests in flight
BATCH_SIZE = 100


class OffsetStore:
    """`create_parents` creates the znodes that all groups share. The methods raise kazoo's errors."""

    def __init__(self, link: Link, path: str, create_parents: Callable[[], Any]) -> None:
        self._link = link
        self._path = path
        self._create_parents = create_parents

    def path_of(self, tp: TP) -> str:
        return "%s/%s:%d" % (self._path, *tp)

    @gen.coroutine
    def read(self, tps: Iterable[TP]) -> Any:
        """Return {tp: data} for those that have a znode. That takes one request if the group has none."""
        parent = yield self._link.call("exists", self._path)
        if parent is None or not parent.numChildren:
            return {}
        found = {}
        for some in itertools.batched(sorted(tps), BATCH_SIZE, strict=False):
            found.update((yield gen.multi({tp: self._get(tp) for tp in some}, quiet_exceptions=KazooException)))
        return {tp: data for tp, data in found.items() if data is not None}

    @gen.coroutine
    def write(self, changes: Mapping[TP, bytes | None]) -> Any:
        """Apply {tp: data, or None to delete its znode}. Return True. The call is idempotent."""
        if any(changes.values()):
            yield self._create_parents()
            yield self._link.call("ensure_path", self._path)
        for some in itertools.batched(sorted(changes), BATCH_SIZE, strict=False):
            yield gen.multi([self._put(tp, changes[tp]) for tp in some], quiet_exceptions=KazooException)
        return True

    @gen.coroutine
    def _get(self, tp: TP) -> Any:
        try:
            data, _ = yield self._link.call("get", self.path_of(tp))
        except NoNodeError:
            return None
        return data

    @gen.coroutine
    def _put(self, tp: TP, data: bytes | None) -> Any:
        path = self.path_of(tp)
        if data is None:
            try:
                yield self._link.call("delete", path)
            except NoNodeError:
                # An attempt without a response has deleted it.
                return
        else:
            try:
                yield self._link.call("create", path, data)
            except NodeExistsError:
                yield self._link.call("set", path, data)
