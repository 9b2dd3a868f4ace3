"""What lies in a span of a fetch response: record batches and message sets, in any order.

A topic that has seen an upgrade has both, since brokers leave what is in the log as it is.
"""

import struct

from kiel import exc
from kiel.protocol.records import batch, chosen, crc32c, message_set, runs

# What every format begins with: offset, length, leader epoch (a checksum in a message), magic.
_START = struct.Struct(">qiib")

# ``ends`` reads so many messages at once, and so many batches or groups of messages in one step.
_MESSAGES_AN_END, _ENDS_A_STEP = 20, 500

# The compression ratio to expect until one is known. Few batches exceed it.
CAUTIOUS_RATIO = 16


def batches(span):
    """Yields a Batch for each whole record batch in a ``primitives.Span`` (None holds none), and MessageSets.

    A MessageSet is some messages of the format before Kafka 0.11, or a compressed one, and is read as a Batch is.
    Only headers are read. A broker cuts what it sends at a number of bytes, so a batch or message that goes on
    behind the span ends this silently. ProtocolError for a header that can't be right.
    """
    if span is None:
        return
    position = span.start
    while True:
        found = _batch_at(span.data, position, span.end)
        if found is None:
            return
        position += found.size
        yield found


def next_run(span, position, offset, aborted, limit, budget, ratio=CAUTIOUS_RATIO):
    """Return (batch, is_hidden) for the complete batch at byte `position` of the span's data.

    Consecutive small batches are returned as one run. The application must not see a hidden batch: it ends
    before `offset`, is a control batch, or belongs to the AbortedTransactions `aborted`.

    No batch in a run exceeds `limit` decompressed bytes, and a run ends once it has decompressed `budget` bytes.
    The expected compression `ratio` decides which compressed batches are small.
    """
    if chosen.decode_run is not None:
        run = chosen.decode_run(span.data, position, span.end, offset, aborted, limit, budget, ratio, crc32c.crc32c)
        if run is not None:
            return run, not run.count
    found = _batch_at(span.data, position, span.end)
    is_decoded_in_python = chosen.decode_run is None or found.magic < 2
    if is_decoded_in_python and found.size <= runs.SMALL_BATCH_BYTES and position + found.size < span.end:
        run = runs.Run(found, offset, aborted, limit, budget, ratio)
        _fill(run, span, position, runs.RUN_BATCHES[found.magic])
        if run.size:
            return run, not run.count
    return found, aborted.hide(found) or found.next_offset <= offset


def _fill(run, span, position, max_batches):
    """Add the batches from `position` on, for as long as the run accepts them."""
    for _ in range(max_batches):
        try:
            found = _batch_at(span.data, position + run.size, span.end)
            if found is None or not run.add(found):
                return
        except exc.KielError:
            # The batch is read alone after the run's records are delivered. If it is invalid, it raises then.
            return


def ends(span):
    """Yields (size, next offset, leader epoch or -1) of ever longer prefixes of ``span``, one per short step.

    The last covers all whole batches. It is much faster than ``batches`` and raises the same errors, after yielding
    the valid prefix, but for what a batch's header says of other things than offsets.
    """
    size = highest = 0
    while span.start + size < span.end:
        arguments = span.data, span.start + size, span.end
        measured = (chosen.measure_run and chosen.measure_run(*arguments)) or _measure(*arguments)
        if measured is None:
            return
        size, highest = size + measured[0], measured[1] if measured[1] > highest else highest
        yield size, highest, measured[2]


def first_size(span):
    """The bytes that the first batch or message in ``span`` has, all there or not; None if too few are to tell."""
    if len(span) < _START.size:
        return None
    return _START.unpack_from(span.data, span.start)[1] + batch.LENGTH_FROM


class AbortedTransactions(object):
    """Which batches of a fetch belong to aborted transactions (KIP-98).

    ``pending`` is [(producer id, first offset)] of those not reached yet, the next one last. ``producers`` has the ids
    of those that have begun and not ended.
    """

    def __init__(self, aborted):
        self.pending = sorted(aborted, key=lambda transaction: -transaction[1]) if aborted else []
        self.producers = set()

    def hide(self, batch):
        """Whether the application mustn't see the batch; the batches are to be given in order."""
        while self.pending and self.pending[-1][1] <= batch.last_offset:
            self.producers.add(self.pending.pop()[0])
        if batch.is_control:
            if batch.producer_id in self.producers and batch.control_type() == "abort":
                self.producers.remove(batch.producer_id)
            return True
        return batch.is_transactional and batch.producer_id in self.producers


def _measure(data, start, end):
    """Return (size, next offset, last leader epoch) of some complete batches at `start`, or None."""
    position, highest, measured = start, 0, None
    try:
        for _ in range(_ENDS_A_STEP):
            found = _locate(data, position, end, _MESSAGES_AN_END)
            if found is None:
                break
            size, base_offset, epoch, messages = found
            next_offset = batch.next_offset(data, position, base_offset) if messages is None else messages.next_offset
            position, highest = position + size, max(highest, next_offset)
            measured = position - start, highest, epoch
    except exc.KielError:
        # After valid batches, the next call raises it.
        if measured is None:
            raise
    return measured


def _batch_at(data, position, end):
    found = _locate(data, position, end, message_set.MOST_MESSAGES)
    if found is None:
        return None
    size, _, _, messages = found
    return batch.Batch(data, position, size) if messages is None else messages


def _locate(data, position, end, most_messages):
    """Return (size, base offset, leader epoch, MessageSet or None) of the batch at `position`; None if it is cut."""
    if end - position < _START.size:
        return None
    base_offset, length, epoch, magic = _START.unpack_from(data, position)
    if magic == 2:
        if length < batch.HEADER.size - batch.LENGTH_FROM:
            raise exc.ProtocolError("invalid record batch length %d" % length, position=position)
        size = length + batch.LENGTH_FROM
        return (size, base_offset, epoch, None) if size <= end - position else None
    if magic not in (0, 1):
        raise exc.ProtocolError("unsupported record batch magic %d" % magic, position=position)
    messages = message_set.first(data, position, end, most_messages)
    return None if messages is None else (messages.size, base_offset, -1, messages)
