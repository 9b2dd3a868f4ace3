"""One partition's records and consumer events, for the checks of deliveries and commits."""

import bisect
import collections

# The position before a partition's first record
BEGINNING = -1


class PartitionHistory:
    """A position is the id of the last record before it, because log truncation reuses offsets.

    ``versions`` are the visible entries before each truncation, and at the end.
    """

    def __init__(self, log, truncations, events, is_deliverable):
        self.name = str(log)
        self.entries = log.entries
        self.events = events
        self.truncations = truncations
        logs = [each.before for each in truncations] + [log]
        self.versions = [[entry for entry in each.entries if is_deliverable(entry)] for each in logs]
        self.offsets = {entry.record_id: entry.offset for entries in self.versions for entry in entries}
        self.retained = {entry.record_id for entry in self.versions[-1]}
        self.previous = {}
        for entries in self.versions:
            ids = [entry.record_id for entry in entries]
            self.previous.update(zip(ids, [BEGINNING, *ids]))

    def records_before(self, offset):
        """Return, for each version, the ids of its records before an offset."""
        found = []
        for entries in self.versions:
            found.append([entry.record_id for entry in entries[: bisect.bisect_left(entries, (offset,))]])
        return found

    def positions_at(self, offset):
        return {ids[-1] if ids else BEGINNING for ids in self.records_before(offset)}

    def precedes(self, record_id, position):
        """Whether a consumer has passed a record on its way to a position."""
        while position not in (record_id, BEGINNING):
            position = self.previous[position]
        return position == record_id

    def is_next(self, record_id, position):
        """After log truncation, the next record is the one that replaced the first lost record."""
        return self.precedes(self.previous[record_id], position) and not self.precedes(record_id, position)

    def truncation_offsets(self, until):
        return [each.lost.entries[0].offset for each in self.truncations if each.time < until]

    def was_truncated(self, start, end):
        return any(start <= each.time <= end for each in self.truncations)


def partitions(history):
    """Return a PartitionHistory for each partition that has consumer events."""
    events = collections.defaultdict(list)
    for event in history.consumer_events:
        events[event.tp].append(event)
    found = []
    for log in history.logs:
        tp = log.topic, log.partition
        truncations = [each for each in history.truncations if (each.lost.topic, each.lost.partition) == tp]
        if tp in events:
            found.append(PartitionHistory(log, truncations, events[tp], history.is_deliverable))
    return found
