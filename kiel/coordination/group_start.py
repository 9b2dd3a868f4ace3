"""When a consumer group began to read a topic, and how its commit metadata stores that.

The tag is `` kiel-start=TIME,PARTITIONS,TAKEOVER``, with the fields of GroupStart as decimal integers. It ends kiel's
default metadata. In the metadata of ``process()``, it follows the deflated data inside the base64 encoding. Early
builds of kiel 0.10 ignore it in both places.
"""

import base64
import collections
import re

from kiel.coordination.stranded_retry_warning import MARK

if False:  # Python 2.7 has no typing module.
    from typing import Optional  # noqa: F401

_TAG = re.compile(r" kiel-start=([0-9]{1,18}),([0-9]{1,10}),([01])\Z")

# `time` is in epoch milliseconds, and the topic had `partition_count` partitions then. After a takeover, the group
# already had untagged commits, so it really began at an unknown earlier time. Earlier starts sort first.
GroupStart = collections.namedtuple("GroupStart", ("time", "partition_count", "is_takeover"))


def write(metadata, start):
    # type: (str, GroupStart) -> str
    """Return kiel's own commit metadata with the tag for `start`."""
    tag = " kiel-start=%d,%d,%d" % start
    if not metadata.startswith(MARK):
        return metadata + tag
    packed = base64.b64decode(metadata[len(MARK) :])
    return MARK + base64.b64encode(packed + tag.encode("ascii")).decode("ascii")


def read(metadata):
    # type: (Optional[str]) -> Optional[GroupStart]
    """Return the start in any client's commit metadata, or None if it has no valid tag."""
    text = metadata or ""
    if text.startswith(MARK):
        try:
            text = base64.b64decode(text[len(MARK) :]).decode("latin-1")
        except (TypeError, ValueError):  # Python 2.7 raises TypeError for invalid base64.
            return None
    match = _TAG.search(text)
    if match is None:
        return None
    return GroupStart(int(match.group(1)), int(match.group(2)), match.group(3) == "1")
