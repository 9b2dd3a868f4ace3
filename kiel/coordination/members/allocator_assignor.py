"""Runs a GroupedConsumer's ``allocator_fn`` as an assignor of the classic group protocol."""

import zlib
from collections.abc import Callable, Iterator
from typing import Any

from kiel.groups.protocol import JavaProtocol, by_topic
from kiel.zookeeper import shares
lazy from kiel.coordination.members.group_leader import Members, Partitions


class AllocatorAssignor(JavaProtocol):
    """Each member sends its name, which ``member_name()`` returns, as the user data of its subscription."""

    # It is the same for every function, so that a rolling deploy can change the function.
    name = "kiel-allocator"  # type: ignore[assignment]

    def __init__(self, allocator_fn: Callable[..., Any], member_name: Callable[[], str]) -> None:
        self._allocator_fn = allocator_fn
        self._member_name = member_name

    def user_data(self, generation: int, previous: object) -> bytes:
        return self._member_name().encode("utf-8")

    def assign_in_steps(self, members: Members, partitions: Partitions) -> Iterator[dict[str, Partitions] | None]:
        member_ids = _member_ids_by_name(members)
        topics = {}
        for name, member_id in member_ids.items():
            topics[name] = frozenset(members[member_id].topics)
            yield None
        tps = {}
        for topic, numbers in partitions.items():
            for number in numbers:
                tps["%s:%d" % (topic, number)] = topic, number
            yield None
        for allocated in shares.share_out(self._allocator_fn, topics, tps):
            yield None
        yield {member_ids[name]: by_topic(owned) for name, owned in allocated.items()}


def _member_ids_by_name(members: Members) -> dict[str, str]:
    """A consumer that rejoined can be listed twice until its old session expires. A duplicate gets another suffix."""
    member_ids: dict[str, str] = {}
    for member_id in sorted(members):
        name = members[member_id].user_data.decode("utf-8")
        if name in member_ids:
            name = "%s-%08x" % (name.rsplit("-", 1)[0], zlib.crc32(member_id.encode("utf-8")) & 0xFFFFFFFF)
        member_ids[name] = member_id
    return member_ids
