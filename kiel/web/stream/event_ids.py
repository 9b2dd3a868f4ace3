"""Encodes a browser's position, the next offset of every partition, as an event id.

An event id is valid in any process, however that process interleaves the partitions. The plain form lists the
offsets from partition 0 on: "15.20..7". Every version of kiel reads it, so it is used whenever it fits a proxy's header
limit.

The compact form has one "~base.bits" per block of partitions. `bits` is URL-safe base64 of equally wide integers: 0 for
an unknown offset, otherwise 1 plus the offset's distance from `base`.
"""

import base64
import functools
import re

# A position as the plain form of each block. Consecutive records share all blocks but one, which saves memory.
Blocks = tuple[str, ...]

# Partitions per block. It is part of the compact form: a multiple of 24 needs no base64 padding at any width.
BLOCK = 48

# nginx and Apache limit a header or request line to 8 KiB by default. The rest is for the header's name or the path.
MAX_LENGTH = 8000

_PLAIN = re.compile(r"\d{0,19}(\.\d{0,19}){0,99999}", re.ASCII)
_COMPACT = re.compile(r"(~\d{1,19}\.([\w-]{8}){1,64}){1,2100}", re.ASCII)


def advance(blocks: Blocks, offsets: dict[int, int]) -> Blocks:
    """Return the position with each partition moved forward to its offset in `offsets`."""
    result = list(blocks)
    changed: dict[int, list[str]] = {}
    count = max(offsets, default=-1) // BLOCK + 1
    while len(result) < count:
        if result:
            result[-1] += "." * (BLOCK - 1 - result[-1].count("."))
        result.append("")
    for partition, offset in offsets.items():
        block, index = divmod(partition, BLOCK)
        if block not in changed:
            changed[block] = result[block].split(".")
        fields = changed[block]
        fields += [""] * (index + 1 - len(fields))
        if offset > int(fields[index] or -1):
            fields[index] = str(offset)
    for block, fields in changed.items():
        result[block] = ".".join(fields)
    return tuple(result)


def encode(blocks: Blocks) -> str:
    """Return the event id of a position."""
    plain = ".".join(blocks)
    if len(plain) <= MAX_LENGTH:
        return plain
    return min(plain, "".join(map(_pack, blocks)), key=len)


def format_event_id(offsets: dict[int, int]) -> str:
    """Return the event id for {partition: next offset}."""
    return encode(advance((), offsets))


def parse_event_id(event_id: str) -> dict[int, int] | None:
    """Parse an event id into {partition: next offset}; return None if it is invalid."""
    if _COMPACT.fullmatch(event_id):
        event_id = ".".join(map(_unpack, event_id[1:].split("~")))
    if not event_id or not _PLAIN.fullmatch(event_id):
        return None
    return {partition: int(offset) for partition, offset in enumerate(event_id.split(".")) if offset}


@functools.lru_cache(maxsize=4096)
def _pack(block: str) -> str:
    offsets = {index: int(field) for index, field in enumerate(block.split(".")) if field}
    base = min(offsets.values(), default=0)
    width = (max(offsets.values(), default=0) - base + 1).bit_length()
    bits = sum((offset - base + 1) << (index * width) for index, offset in offsets.items())
    return "~%d.%s" % (base, base64.urlsafe_b64encode(bits.to_bytes(width * BLOCK // 8, "little")).decode("ascii"))


def _unpack(packed: str) -> str:
    base, text = packed.split(".")
    raw = base64.urlsafe_b64decode(text)
    bits = int.from_bytes(raw, "little")
    width = len(raw) * 8 // BLOCK
    values = [(bits >> (index * width)) & ((1 << width) - 1) for index in range(BLOCK)]
    return ".".join(str(int(base) + value - 1) if value else "" for value in values)
