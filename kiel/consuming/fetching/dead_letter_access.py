"""Gives a consumer dead letters outside ``process()``. The writer and its clients exist only once a record fails."""

import asyncio
import collections
from collections.abc import Callable, Iterable
from typing import Protocol

from kiel.protocol.produce import ProduceRequest
lazy from kiel.cluster.client_interface import Client
lazy from kiel.protocol.records import Record
lazy from kiel.type_aliases import TP

# The first Produce version with record headers. The same Kafka release added metadata requests that do not auto-create
# topics.
HAS_HEADERS = 3


class Writer(Protocol):
    def write(self, record: Record, error: BaseException, attempts: int) -> asyncio.Task[None]: ...


def has_headers(client: Client) -> bool:
    """Whether the client's cluster supports record headers, which dead letters and retry topics require."""
    version = client.cluster.spoken_by_all(ProduceRequest.key)
    return version is None or version >= HAS_HEADERS


class DeadLetterAccess:
    """`new_writer` takes the group and a name template or None.

    ``own_group`` is that of a BaseConsumer subclass. ``templates`` is {topic: the `dead_letter_topic` of its loop}.
    """

    def __init__(self, client: Client, new_writer: Callable[[str, str | None], Writer]) -> None:
        self._client = client
        self.new_writer = new_writer
        self._writers: dict[str | None, Writer] = {}  # by template
        self.templates: dict[str, str | None] = {}
        self._kept: dict[TP, tuple[Record, asyncio.Future[None]]] = {}
        self.own_group: str | None = None
        self.written: collections.Counter[str] = collections.Counter()  # by the topic of the failed record

    @property
    def group(self) -> str | None:
        return getattr(self._client, "group_name", None) or self.own_group

    @property
    def obstacle(self) -> str | None:
        """Why this consumer can write no dead letter, or None if it can."""
        if self.group is None:
            return "the consumer has no group"
        return None if has_headers(self._client) else "that requires Kafka 0.11 or later"

    def write(self, record: Record, error: BaseException, attempts: int = 1) -> asyncio.Future[None]:
        """Make one attempt to write a raw Record, and log its success. There must be no ``obstacle``.

        The Future raises KielError on failure. Cancelling it is safe, and the consumer's close() does so. If the
        record's previous attempt was passed to ``keep``, this returns that attempt instead.
        """
        tp = record.topic, record.partition
        if tp in self._kept and self._kept[tp][0] == record:
            return self._kept.pop(tp)[1]
        template = self.templates.get(record.topic)
        if template not in self._writers:
            assert self.group is not None
            self._writers[template] = self.new_writer(self.group, template)
        write = self._writers[template].write(record, error, attempts)
        write.add_done_callback(lambda done: self._count(record.topic, done))
        return write

    def keep(self, record: Record, write: asyncio.Future[None]) -> None:
        """Keep a partition's latest write whose outcome nobody will read.

        Kafka may have that dead letter already, and a rewind leads back to its record.
        """
        self._kept[record.topic, record.partition] = record, write

    def _count(self, topic: str, write: asyncio.Task[None]) -> None:
        if not write.cancelled() and write.exception() is None:
            self.written[topic] += 1

    def counts(self, topics: Iterable[str]) -> dict[str, int]:
        """Return ``metrics()["dead_lettered"]``. The `topics` start at zero, so that an alert sees the first one."""
        return dict.fromkeys(topics, 0) | dict(self.written)
