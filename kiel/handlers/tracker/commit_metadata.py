"""Encodes the finished records beyond a committed offset as commit metadata.

A group commits the offset of the first unfinished record. Handlers run concurrently, so many later records may be
finished. The metadata lists them so that the next owner can skip them. The format is ``kiel1:`` followed by these
varints, deflated and base64-encoded:

- the committed offset, and the number of times processing has started at that offset
- the number of runs, then each run's length: unfinished, finished, unfinished, ..., starting at that offset
- the number of failed records, then for each its distance from the previous one and its failed attempts
- optionally the number of records in backoff, the earliest of their retry times in tenths of a second since the epoch,
  then for each its distance from the previous one and its retry time relative to the earliest. Older members stop
  reading before this section
- optionally, for each of those records, the length of its backoff in tenths of a second, or 0 if that is unknown. It
  limits the wait if the next owner's clock is behind

The prefix identifies the format version. Unknown metadata is ignored, so its records are redelivered. Bytes after the
deflated data are ignored too; ``coordination/starts/group_start.py`` stores its tag there.

The metadata carries attempts and retry delays across rebalances and restarts. Offsets in ZooKeeper (``offset_storage``)
have no metadata, so a restart redelivers more.
"""

import base64
import itertools
import math
import zlib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from kiel.coordination.offsets.stranded_retry_warning import MARK
from kiel.exc import ProtocolError
from kiel.protocol.primitives import uvarint
from kiel.protocol.records import varints

# The brokers' default offset.metadata.max.bytes
MAX_CHARACTERS = 4096

# The length of the zlib header, and an empty deflate block that may follow it
_HEADER = 2
_EMPTY_BLOCK = b"\x00\x00\x00\xff\xff"

# Valid metadata never inflates to more than this.
_MAX_BYTES = 1024 * 1024

# An upper bound on the bytes besides the runs: counts, zlib framing, and growth of the last run
_OTHER_BYTES = 48

# Retry times are rounded up to this fraction of a second.
_TICKS = 10

# Precomputed one-byte varints, which cover nearly all values
_SMALL = [uvarint(number) for number in range(128)]


class CommitMetadata(NamedTuple):
    """A partition's progress beyond ``offset``.

    ``done`` lists the finished offsets as ascending half-open ranges. ``attempts`` is {offset: failed attempts}.
    ``begun`` counts how often processing has started at ``offset``. ``not_before`` is {offset: earliest retry, in
    seconds since the epoch}, and ``backoffs`` is {offset: length of that backoff in seconds}.
    """

    offset: int
    begun: int
    done: list[tuple[int, int]]
    attempts: dict[int, int]
    not_before: Mapping[int, float] = {}
    backoffs: Mapping[int, float] = {}


def write(
    metadata: CommitMetadata, max_characters: int = MAX_CHARACTERS, is_exact: bool = False, is_required: bool = False
) -> str:
    """Encode the metadata in at most `max_characters` characters. Return "" if it is empty, unless it `is_required`.

    The highest offsets are dropped to fit, so their records may be redelivered. With `is_exact`, only failures are
    dropped, and the result may exceed the limit.
    """
    if not (metadata.begun or metadata.done or metadata.attempts or metadata.not_before or is_required):
        return ""
    text = _write(metadata)
    if len(text) <= max_characters:
        return text
    ranges = [] if is_exact else [first for first, _ in metadata.done]
    offsets = sorted({*ranges, *metadata.attempts, *metadata.not_before})
    count = len(offsets)
    while count and len(text) > max_characters:
        # The length is nearly proportional to the count. A binary search would block the event loop for too long.
        count = int(0.98 * count * max_characters / len(text))
        text = _write(_truncated(metadata, offsets[count], is_exact))
    return text if len(text) <= max_characters or (is_exact and metadata.done) else ""


def _truncated(metadata: CommitMetadata, end: int, is_exact: bool) -> CommitMetadata:
    """Return a copy without the entries from offset `end` on. A record's attempts and retry time go together."""
    return metadata._replace(
        done=metadata.done if is_exact else [each for each in metadata.done if each[0] < end],
        attempts={offset: times for offset, times in metadata.attempts.items() if offset < end},
        not_before={offset: due for offset, due in metadata.not_before.items() if offset < end},
    )


def _write(metadata: CommitMetadata) -> str:
    runs = []
    at = metadata.offset
    for first, stop in metadata.done:
        runs += [first - at, stop - first]
        at = stop
    numbers = [metadata.offset, metadata.begun, len(runs), *runs]
    numbers += [len(metadata.attempts), *_pairs(metadata.attempts, metadata.offset)]
    if metadata.not_before:
        ticks = {offset: _ticks(due) for offset, due in metadata.not_before.items()}
        earliest = min(ticks.values())
        numbers += [len(ticks), earliest, *_pairs(ticks, metadata.offset, earliest)]
        if metadata.backoffs:
            numbers += [_ticks(metadata.backoffs.get(offset, 0)) for offset in sorted(ticks)]
    octets = [_SMALL[number] if number < len(_SMALL) else uvarint(number) for number in numbers]
    packed = zlib.compress(b"".join(octets))
    return MARK + base64.b64encode(packed).decode("ascii")


def _ticks(seconds: float) -> int:
    # round() keeps an inherited time from growing by a tick with each owner.
    return math.ceil(round(min(seconds, 2**40) * _TICKS, 1))


def _pairs(values: dict[int, int], at: int, base: int = 0) -> Iterator[int]:
    for offset, value in sorted(values.items()):
        yield offset - at
        yield value - base
        at = offset


def count_ranges(text: str) -> int:
    """Return the number of finished ranges in a result of ``write``, without decoding them."""
    if not text:
        return 0
    _offset, _begun, runs = itertools.islice(_varints(zlib.decompress(base64.b64decode(text[len(MARK) :]))), 3)
    return runs // 2


def is_reset(text: str) -> bool:
    """Whether a commit with this metadata came from an offset reset, rather than from a kiel consumer."""
    return not text.startswith((MARK, "committed by "))


def padded(text: str, max_characters: int) -> str:
    """Return equivalent metadata of nearly `max_characters` characters, to probe the broker's size limit."""
    packed = base64.b64decode(text[len(MARK) :])
    count = (_bytes_in(max_characters) - len(packed)) // len(_EMPTY_BLOCK)
    longer = MARK + base64.b64encode(packed[:_HEADER] + _EMPTY_BLOCK * count + packed[_HEADER:]).decode("ascii")
    return longer if len(longer) <= max_characters else text


def _bytes_in(characters: int) -> int:
    """Return the number of bytes that metadata of this length can encode."""
    return (characters - len(MARK)) // 4 * 3


def room(characters: int) -> int:
    """Return how many bytes of runs always fit in metadata of this length, even if they do not compress."""
    return _bytes_in(characters) - _OTHER_BYTES


def max_varint_bytes(count: int, total: int) -> int:
    """Return an upper bound on the encoded size of `count` varints whose sum is `total`."""
    found = count
    while total >= 128:
        # At most this many of them need another byte.
        total >>= 7
        found += min(count, total)
    return found


def read(text: str, offset: int, end: int) -> CommitMetadata:
    """Decode the metadata committed with `offset` for a partition whose end offset is `end`.

    The result is empty if the metadata is foreign or corrupt, belongs to another offset, or refers to records beyond
    the end.
    """
    nothing = CommitMetadata(offset, 0, [], {})
    if not text.startswith(MARK):
        return nothing
    try:
        inflate = zlib.decompressobj()
        data = inflate.decompress(base64.b64decode(text[len(MARK) :], validate=True), _MAX_BYTES)
        found = _read(_varints(data))
    except ValueError, IndexError, ProtocolError, StopIteration, zlib.error:
        return nothing
    last = max([stop - 1 for _, stop in found.done] + [*found.attempts, *found.not_before], default=offset)
    return found if found.offset == offset and last < max(end, offset + 1) else nothing


def _read(numbers: Iterator[int]) -> CommitMetadata:
    at = next(numbers)
    begun = next(numbers)
    runs = [next(numbers) for _ in range(next(numbers))]
    done = []
    stop = at
    for unfinished, length in zip(runs[::2], runs[1::2]):
        done.append((stop + unfinished, stop + unfinished + length))
        stop += unfinished + length
    attempts = _read_pairs(numbers, next(numbers), at)
    count = next(numbers, 0)
    earliest = next(numbers, 0)
    not_before = {offset: (earliest + ticks) / _TICKS for offset, ticks in _read_pairs(numbers, count, at).items()}
    backoffs = {offset: ticks / _TICKS for offset, ticks in zip(not_before, numbers) if ticks}
    return CommitMetadata(at, begun, done, attempts, not_before, backoffs)


def _read_pairs(numbers: Iterator[int], count: int, at: int) -> dict[int, int]:
    found = {}
    for _ in range(count):
        at += next(numbers)
        found[at] = next(numbers)
    return found


def _varints(data: bytes) -> Iterator[int]:
    at = 0
    while at < len(data):
        value, at = varints.decode_raw(data, at, varints.INT64_BYTES)
        yield value


def truncated(progress: CommitMetadata, end: int) -> CommitMetadata:
    """Return the progress of the records before `end`."""
    return progress._replace(
        offset=min(progress.offset, end),
        done=[(first, min(stop, end)) for first, stop in progress.done if first < end],
        attempts={offset: count for offset, count in progress.attempts.items() if offset < end},
        not_before={offset: due for offset, due in progress.not_before.items() if offset < end},
    )
