"""An `allocator_fn` that leaves most partitions where they are when a member comes or goes."""
import bisect
import zlib

from kiel.zookeeper.shares import split

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Dict, List, Text, Tuple  # noqa: F401

# So often each member is on the ring. With more of them each has nearly the same part of it, and it takes longer.
POINTS = 32
MASK, SCATTERING = 0xFFFFFFFF, 0x9E3779B1


def steady_allocator(members, partitions):
    # type: (List[Text], List[Text]) -> Dict[Text, Dict[Text, List[int]]]
    """An `allocator_fn` that moves few partitions when members or partitions are added or removed.

    The members' partition counts differ by at most one.

    :param members: the names of the members, sorted
    :param partitions: "topic:number" of each partition, sorted
    :returns: {member: {topic: [partition numbers]}}
    """
    # Each partition has a place on a ring, and goes to the next member from there. If that one has its share already,
    # it has another place, and so on. Whoever is in the ring makes no difference to the places of all others.
    ring = sorted(_scatter([(u"%s %d" % (member, at), member) for member in members for at in range(POINTS)]))
    points, owners = [point for point, _ in ring], [member for _, member in ring]
    least, more = divmod(len(partitions), len(members))
    counts = dict.fromkeys(members, 0)
    shares = {member: {} for member in members}  # type: Dict[Text, Dict[Text, List[int]]]
    for place, partition in sorted(_scatter([(partition, partition) for partition in partitions])):
        while True:
            owner = owners[bisect.bisect(points, place) % len(points)]
            if counts[owner] < least or (more and counts[owner] == least):
                break
            place = (place + 1) * SCATTERING & MASK
        more -= counts[owner] == least
        counts[owner] += 1
        topic, number = split(partition)
        shares[owner].setdefault(topic, []).append(number)
    return shares


def _scatter(named):
    # type: (List[Tuple[Text, Text]]) -> List[Tuple[int, Text]]
    """[(a number below 2 ** 32, what was named)]: the same everywhere, and far apart for similar names."""
    return [(zlib.crc32(name.encode("utf-8")) * SCATTERING & MASK, what) for name, what in named]
