"""Tags at the end of kiel's own commit metadata. An application's metadata never gets one.

In the metadata of ``process()``, tags follow the deflated data inside the base64 encoding. The tag of
``group_start.py`` must come last, because kiel 0.13 and earlier look for it only there. That of
``consuming/partitions/fingerprints.py`` comes first.
"""

import base64

from kiel.coordination.offsets.stranded_retry_warning import MARK

# Identifies the commits of a ManagedConsumer with `partitions`.
MANUAL = " kiel-assignment=manual"

# Identifies the commits of a GroupedConsumer.
ZOOKEEPER = " kiel-assignment=zookeeper"

# The prefixes of the commit metadata that consume() and process() write, and of the one that Admin writes
COMMITTED_BY = "committed by "
CONSUMER_PREFIXES = COMMITTED_BY, MARK
SET_BY = "set by "

# ``kiel consume`` starts its member's name with this, so that its commits differ from an application's.
COMMAND_NAME = "kiel-consume/"


def append(metadata: str, tags: str) -> str:
    if not (tags and metadata.startswith(MARK)):
        return metadata + tags
    packed = base64.b64decode(metadata[len(MARK) :])
    return MARK + base64.b64encode(packed + tags.encode("ascii")).decode("ascii")


def decoded(metadata: str | None) -> str:
    """Return a string that ends with the tags of any client's commit metadata."""
    text = metadata or ""
    if not text.startswith(MARK):
        return text
    try:
        return base64.b64decode(text[len(MARK) :]).decode("latin-1")
    except ValueError:
        return ""


def is_from_worker(metadata: str | None) -> bool:
    return MANUAL in decoded(metadata)


def is_from_zookeeper_member(metadata: str | None) -> bool:
    return ZOOKEEPER in decoded(metadata)


def is_from_application(metadata: str | None) -> bool:
    """Whether a kiel consumer other than ``kiel consume`` has written this as kiel's own metadata."""
    text = metadata or ""
    return text.startswith(CONSUMER_PREFIXES) and not text.startswith(COMMITTED_BY + COMMAND_NAME)


def is_custom(metadata: str) -> bool:
    """Whether the metadata is neither empty nor kiel's own."""
    return bool(metadata) and not metadata.startswith((*CONSUMER_PREFIXES, SET_BY))
