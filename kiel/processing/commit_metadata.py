"""What is done beyond a committed offset, as the text that Kafka keeps along with that.

A group commits the offset of the first record that isn't done. Handlers work side by side, so that many after it are:
the text says which, and whoever has the partition next repeats little. It is ``kiel1:`` and then, deflated and in
base64, whole numbers as varints:

- the offset that it belongs to, and how often the partition was begun with since that offset came up
- the number of runs, and the length of each: not done, done, not done, ..., from that offset on
- the number of records that have failed, and for each how far it is behind the one before, and how often it has

``kiel1`` changes with the format: a text that isn't known is passed over, and its records come again.
"""
from __future__ import annotations

import base64
import zlib
from typing import Dict, Iterator, List, NamedTuple, Tuple

from kiel.exc import ProtocolError
from kiel.protocol.primitives import uvarint
from kiel.protocol.records import varints

MARK = "kiel1:"

# What brokers take unless they are told otherwise (offset.metadata.max.bytes)
MAX_CHARACTERS = 4096

# What zlib's data begins with, and a block of nothing, which may come right after that
_HEADER, _EMPTY_BLOCK = 2, b"\x00\x00\x00\xff\xff"

# No text that was written so inflates to more.
_MAX_BYTES = 1024 * 1024

# What there is in the text at most beside the runs, in bytes: numbers, zlib's frame, and what the last run may grow by
_OTHER_BYTES = 48

# The varints that nearly all numbers have
_SMALL = [uvarint(number) for number in range(128)]


class CommitMetadata(NamedTuple):
    """``done`` are the ranges (first, behind the last) of offsets that are done beyond ``offset``, in order.

    ``attempts`` is {offset: how often its handler has failed}, and ``begun`` how often the partition was begun with
    since ``offset`` came up.
    """

    offset: int
    begun: int
    done: List[Tuple[int, int]]
    attempts: Dict[int, int]


def write(metadata: CommitMetadata, most: int = MAX_CHARACTERS, is_exact: bool = False) -> str:
    """The text, of at most so many characters; an empty one if there is nothing to say.

    What doesn't fit is left out from the far end: those records may come again. If it `is_exact`, only attempts are
    left out, and the text is longer than that if it has to be.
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
    """The same with the first `count` of the attempts."""
    return metadata._replace(attempts=dict(sorted(metadata.attempts.items())[:count]))


def _with_ranges(metadata: CommitMetadata, count: int) -> CommitMetadata:
    """The same with the first `count` ranges, and the attempts up to there."""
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
    """One that says the same beside `offset`, and is about as long as it may be: that shows what a broker takes."""
    packed = base64.b64decode((text or _write(CommitMetadata(offset, 0, [], {})))[len(MARK) :])
    count = (_bytes_in(most) - len(packed)) // len(_EMPTY_BLOCK)
    longer = MARK + base64.b64encode(packed[:_HEADER] + _EMPTY_BLOCK * count + packed[_HEADER:]).decode("ascii")
    return longer if len(longer) <= most else text


def _bytes_in(characters: int) -> int:
    """So many bytes can be told by so many characters."""
    return (characters - len(MARK)) // 4 * 3


def room(characters: int) -> int:
    """So many bytes of runs surely fit into a text of that length, however badly they can be deflated."""
    return _bytes_in(characters) - _OTHER_BYTES


def max_varint_bytes(count: int, total: int) -> int:
    """What so many varints take at most that add up to `total`."""
    found = count
    while total >= 128:
        # (So many of them can have another byte.)
        total >>= 7
        found += min(count, total)
    return found


def read(text: str, offset: int, end: int) -> CommitMetadata:
    """The CommitMetadata that a committed text tells for `offset`, in a partition that ends at `end`.

    It says nothing if the text is somebody else's, is damaged, or belongs to another offset or to a partition that
    was longer.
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
