"""When a consumer group began to read a topic, and how its commit metadata stores that.

The tag is `` kiel-start=TIME,PARTITIONS,TAKEOVER``, with the fields of GroupStart as decimal integers. It ends kiel's
default metadata. In the metadata of ``process()``, it follows the deflated data inside the base64 encoding. Early
builds of kiel 0.10 ignore it in both places.

For example, ``kiel-start=1767225600000,12,0`` has the time and the partition count when the group began to read the
topic. The last field is 1 if the group already had commits without this tag. A group that began under ``"earliest"``
has ``0,0,0``, so all its partitions count as added. kiel omits the tag if it does not fit.
"""

import collections
import re

from kiel.coordination.offsets import commit_tags

_TAG = re.compile(r" kiel-start=([0-9]{1,18}),([0-9]{1,10}),([01])\Z")

# `time` is in epoch milliseconds, and the topic had `partition_count` partitions then. After a takeover, the group
# already had untagged commits, so it really began at an unknown earlier time. Earlier starts sort first.
GroupStart = collections.namedtuple("GroupStart", ("time", "partition_count", "is_takeover"))

# The start of a group under "earliest". All partitions count as added, so a member with "latest" that finds one without
# an offset, as after a rollback to kiel 0.19, reads it from the beginning.
FROM_BEGINNING = GroupStart(0, 0, False)


def write(metadata: str, start: GroupStart) -> str:
    """Return kiel's own commit metadata with the tag for `start`."""
    return commit_tags.append(metadata, " kiel-start=%d,%d,%d" % start)


def read(metadata: str | None) -> GroupStart | None:
    """Return the start in any client's commit metadata, or None if it has no valid tag."""
    match = _TAG.search(commit_tags.decoded(metadata))
    if match is None:
        return None
    return GroupStart(int(match.group(1)), int(match.group(2)), match.group(3) == "1")
