"""A consistent-hashing `allocator_fn` that moves few partitions when a member joins or leaves."""

import bisect
import zlib
from collections.abc import Sequence

from kiel.zookeeper.shares import split

# Points per member on the hash ring. More points balance the ring better, but take longer to compute.
POINTS = 32
MASK = 0xFFFFFFFF
HASH_MULTIPLIER = 0x9E3779B1


def steady_allocator(members: Sequence[str], partitions: Sequence[str]) -> dict[str, dict[str, list[int]]]:
    """An `allocator_fn` that moves few partitions when members or partitions are added or removed.

    The members' partition counts differ by at most one. That includes topics that nobody reads, so pass ``topics=`` to
    a GroupedConsumer.

    :param members: the names of the members, sorted
    :param partitions: "topic:number" of each partition, sorted
    :returns: {member: {topic: [partition numbers]}}
    """
    # Each partition hashes to a position on the ring and goes to the next member. If that member's quota is full, the
    # partition is rehashed. Adding or removing a member does not change the other positions.
    ring = sorted(_hash_all([("%s %d" % (member, at), member) for member in members for at in range(POINTS)]))
    points = [point for point, _ in ring]
    owners = [member for _, member in ring]
    least, more = divmod(len(partitions), len(members))
    counts = dict.fromkeys(members, 0)
    assignments: dict[str, dict[str, list[int]]] = {member: {} for member in members}
    for position, partition in sorted(_hash_all([(partition, partition) for partition in partitions])):
        while True:
            owner = owners[bisect.bisect(points, position) % len(points)]
            if counts[owner] < least or (more and counts[owner] == least):
                break
            position = (position + 1) * HASH_MULTIPLIER & MASK
        more -= counts[owner] == least
        counts[owner] += 1
        topic, number = split(partition)
        assignments[owner].setdefault(topic, []).append(number)
    return assignments


def _hash_all(named: list[tuple[str, str]]) -> list[tuple[int, str]]:
    """Map [(name, item)] to [(32-bit hash, item)]. The hash is portable and spreads similar names apart."""
    return [(zlib.crc32(name.encode("utf-8")) * HASH_MULTIPLIER & MASK, what) for name, what in named]
