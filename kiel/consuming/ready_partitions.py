"""What a consumer's readers have for the application, known without going through all of them."""
import collections

from kiel.consuming.decompression_budget import OpenBatches


class ReadyPartitions(object):
    """Has to hear of each reader that changed (``look_at``).

    ``bytes_held`` is what all of them hold that was fetched and not handed out yet.
    """

    def __init__(self, open_batches=None):
        self._open_batches = open_batches or OpenBatches()
        self.bytes_held = 0
        self._sizes = {}
        self._filled, self._failed = {}, {}

    def look_at(self, reader):
        size = reader.buffered
        self.bytes_held += size - self._sizes.get(reader, 0)
        _keep(self._sizes, reader, size)
        _keep_by_topic(self._filled, reader, size and not (reader.paused or reader.held))
        _keep_by_topic(self._failed, reader, reader.error is not None and not reader.paused)

    @property
    def topics(self):
        """The topics that may have something to hand out or to tell."""
        return set(self._filled).union(self._failed)

    def has_records(self, topic):
        """Whether a reader of the topic has something that may be handed out."""
        return any(not reader.withheld for reader in self._filled.get(topic, ()))

    def turn(self, topic):
        """The topic's readers that have something that may be handed out, beginning behind the last that was asked for.

        A generator, so that whoever needs but one doesn't go through all.
        """
        for _ in range(len(self._filled.get(topic, ()))):
            filled = self._filled.get(topic)
            if not filled:
                return
            reader = self._open_batches.next_to_finish(topic) or next(iter(filled))
            filled[reader] = filled.pop(reader)
            if not reader.withheld:
                yield reader

    def failed(self, topic):
        """The topic's readers that have an error that may be told."""
        return [reader for reader in self._failed.get(topic, ()) if not reader.withheld]


def _keep_by_topic(topics, reader, value):
    """The same as `_keep`, in {topic: what is kept of it}; a topic of which nothing is kept isn't there."""
    if value:
        topics.setdefault(reader.topic, collections.OrderedDict())[reader] = value
    elif reader.topic in topics:
        topics[reader.topic].pop(reader, None)
        if not topics[reader.topic]:
            del topics[reader.topic]


def _keep(kept, reader, value):
    """Have `kept` hold the reader with its `value` if that is true, and otherwise not at all."""
    if value:
        kept[reader] = value
    else:
        kept.pop(reader, None)
