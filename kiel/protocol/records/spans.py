"""What lies in a span of a fetch response: record batches and message sets, in any order.

A topic that has seen an upgrade has both, since brokers leave what is in the log as it is.
"""

import struct

from kiel import exc
from kiel.protocol.records import batch, message_set

# What every format begins with: offset, length, four bytes that differ, magic.
_START = struct.Struct(">qi4xb")

# ``ends`` gives the end of so many messages at once. Who reads it looks at the clock after some hundreds of ends.
_MESSAGES_AN_END = 20


def batches(span):
    """Yields a Batch for each whole record batch in a ``primitives.Span`` (None holds none), and MessageSets.

    A MessageSet is some messages of the format before Kafka 0.11, or a compressed one, and is read as a Batch is.
    Only headers are read. A broker cuts what it sends at a number of bytes, so a batch or message that goes on
    behind the span ends this silently. ProtocolError for a header that can't be right.
    """
    if span is None:
        return
    for position, size, _, messages in _walk(span, message_set.MOST_MESSAGES):
        yield batch.Batch(span.data, position, size) if messages is None else messages


def ends(span):
    """Yields (the bytes of ``span`` up to its end, the offset behind it) for each whole batch, or some messages.

    For whoever only has to know how far a span goes: it takes a sixth of the time of ``batches``. It raises the
    same errors, but for what a batch's header says of other things than offsets.
    """
    for position, size, base_offset, messages in _walk(span, _MESSAGES_AN_END):
        if messages is None:
            next_offset = batch.next_offset(span.data, position, base_offset)
        else:
            next_offset = messages.next_offset
        yield position + size - span.start, next_offset


def first_size(span):
    """The bytes that the first batch or message in ``span`` has, all there or not; None if too few are to tell."""
    if len(span) < _START.size:
        return None
    return _START.unpack_from(span.data, span.start)[1] + batch.LENGTH_FROM


def _walk(span, most_messages):
    """Yields (position, size, base offset, None) of each whole batch; instead of None a MessageSet where that is."""
    data, position, end = span.data, span.start, span.end
    while end - position >= _START.size:
        base_offset, length, magic = _START.unpack_from(data, position)
        if magic == 2:
            if length < batch.HEADER.size - batch.LENGTH_FROM:
                raise exc.ProtocolError("invalid record batch length %d" % length, position=position)
            size, messages = length + batch.LENGTH_FROM, None
            if size > end - position:
                return
        elif magic in (0, 1):
            messages = message_set.first(data, position, end, most_messages)
            if messages is None:
                return
            size = messages.size
        else:
            raise exc.ProtocolError("unsupported record batch magic %d" % magic, position=position)
        yield position, size, base_offset, messages
        position += size
