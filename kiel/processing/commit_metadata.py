"""Encodes the finished records beyond a committed offset as commit metadata.

A group commits the offset of the first unfinished record. Handlers run concurrently, so many later records may be
finished. The metadata lists them so that the next owner can skip them. The format is ``kiel1:`` followed by these
varints, deflated and base64-encoded:

- the committed offset, and the number of times processing has started at that offset
- the number of runs, then each run's length: unfinished, finished, unfinished, ..., starting at that offset
- the number of failed records, then for each its distance from the previous one and its failed attempts

The prefix identifies the format version. Unknown metadata is ignored, so its records are redelivered.
"""
from __future__ import annotations

import base64
import zlib
from typing import Dict, Iterator, List, NamedTuple, Tuple

from kiel.exc import ProtocolError
from kiel.protocol.primitives import uvarint
from kiel.protocol.records import varints

MARK = "kiel1:"

# The brokers' default offset.metadata.max.bytes
MAX_CHARACTERS = 4096

# The length of the zlib header, and an empty deflate block that may follow it
_HEADER, _EMPTY_BLOCK = 2, b"\x00\x00\x00\xff\xff"

# Valid metadata never inflates to more than this.
_MAX_BYTES = 1024 * 1024

# An upper bound on the bytes besides the runs: counts, zlib framing, and growth of the last run
_OTHER_BYTES = 48

# Precomputed one-byte varints, which cover nearly all values
_SMALL = [uvarint(number) for number in range(128)]


class CommitMetadata(NamedTuple):
    """A partition's progress beyond ``offset``.

    ``done`` lists the finished offsets as ascending half-open ranges. ``attempts`` is {offset: failed attempts}.
    ``begun`` counts how often processing has started at ``offset``.
    """

    offset: int
    begun: int
    done: List[Tuple[int, int]]
    attempts: Dict[int, int]


def write(metadata: CommitMetadata, most: int = MAX_CHARACTERS, is_exact: bool = False) -> str:
    """Encode the metadata in at most `most` characters. Return "" if there is nothing to record.

    The highest ranges are dropped to fit, so their records may be redelivered. With `is_exact`, only attempts are
    dropped, and the result may exceed the limit.
    """
    if not (metadata.begun or metadata.done or metadata.attempts):
        return ""
    text = _write(metadata)
    if len(text) <= most:
        return text
    longest, fitting, too_many = "", 0, len(metadata.attempts if is_exact else metadata.done)
    if is_exact and metadata.done:
        longest = _write(_with_attempts(metadata, 0))
    while fitting < too_many:
        count = (fitting + too_many) // 2
        text = _write(_with_attempts(metadata, count) if is_exact else _with_ranges(metadata, count))
        if len(text) <= most:
            longest, fitting = text, count + 1
        else:
            too_many = count
    return longest


def _with_attempts(metadata: CommitMetadata, count: int) -> CommitMetadata:
    """Return a copy with only the first `count` entries of ``attempts``."""
    return metadata._replace(attempts=dict(sorted(metadata.attempts.items())[:count]))


def _with_ranges(metadata: CommitMetadata, count: int) -> CommitMetadata:
    """Return a copy with only the first `count` ranges and the attempts before their end."""
    done = metadata.done[:count]
    end = done[-1][1] if done else metadata.offset
    return metadata._replace(
        done=done, attempts={offset: times for offset, times in metadata.attempts.items() if offset < end}
    )


def _write(metadata: CommitMetadata) -> str:
    runs, at = [], metadata.offset
    for first, behind in metadata.done:
        runs += [first - at, behind - first]
        at = behind
    failed = sorted(metadata.attempts.items())
    numbers = [metadata.offset, metadata.begun, len(runs)] + runs + [len(failed)]
    at = metadata.offset
    for offset, times in failed:
        numbers += [offset - at, times]
        at = offset
    octets = [_SMALL[number] if number < len(_SMALL) else uvarint(number) for number in numbers]
    packed = zlib.compress(b"".join(octets), 9)
    return MARK + base64.b64encode(packed).decode("ascii")


def padded(offset: int, text: str, most: int) -> str:
    """Return equivalent metadata of nearly `most` characters, to probe the broker's size limit."""
    packed = base64.b64decode((text or _write(CommitMetadata(offset, 0, [], {})))[len(MARK) :])
    count = (_bytes_in(most) - len(packed)) // len(_EMPTY_BLOCK)
    longer = MARK + base64.b64encode(packed[:_HEADER] + _EMPTY_BLOCK * count + packed[_HEADER:]).decode("ascii")
    return longer if len(longer) <= most else text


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
        found = _read(_varints(data), offset)
    except (ValueError, IndexError, ProtocolError, StopIteration, zlib.error):
        return nothing
    last = max([behind - 1 for _, behind in found.done] + list(found.attempts), default=offset)
    return found if found.offset == offset and last < max(end, offset + 1) else nothing


def _read(numbers: Iterator[int], offset: int) -> CommitMetadata:
    at, begun = next(numbers), next(numbers)
    runs = [next(numbers) for _ in range(next(numbers))]
    done, behind = [], at
    for undone, length in zip(runs[::2], runs[1::2]):
        done.append((behind + undone, behind + undone + length))
        behind += undone + length
    attempts, failed_at = {}, at
    for _ in range(next(numbers)):
        failed_at += next(numbers)
        attempts[failed_at] = next(numbers)
    return CommitMetadata(at, begun, done, attempts)


def _varints(data: bytes) -> Iterator[int]:
    at = 0
    while at < len(data):
        value, at = varints.decode_raw(data, at, varints.INT64_BYTES)
        yield value
