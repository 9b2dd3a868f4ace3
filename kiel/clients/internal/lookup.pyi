from asyncio import Future
from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Any

from kiel.clients.argument_types import Time
from kiel.clients.client import Client
from kiel.clients.offsets import OffsetAndTimestamp
from kiel.type_aliases import TP

class OffsetLookup(Client):
    read_committed: bool
    def offsets_for_times(
        self, times: Mapping[str, Mapping[int, Time]]
    ) -> Future[dict[str, dict[int, OffsetAndTimestamp | None]]]: ...
    def handle_offset_response(self, response: Any) -> Any: ...

    # Internal: what kiel's subclasses and internal_api.py use
    @property
    def _reads_committed(self) -> bool: ...
    def _interrupted_by_close(self) -> AbstractContextManager[None]: ...
    def _find_offsets(
        self,
        wanted: Mapping[TP, int],
        in_part: bool = False,
        uncommitted: bool = False,
        caller: Future[Any] | None = None,
    ) -> Future[dict[TP, OffsetAndTimestamp]]: ...
