"""A consumer application that records which offsets it received, and when."""

import time

from tornado import gen

from kiel.exc import KielError
from tests.support.group_member import ranges
from tests.support.managing import App


class DeliveryRecorder:
    """Records deliveries to `member`.

    ``events`` has the format of group_log.py. ``ends`` is {partition: highest delivered offset}.
    """

    def __init__(self, member):
        self.events = []
        self.ends = {}
        self._member = member

    def add(self, offset_ranges):
        """`offset_ranges` is [[partition, first offset, last offset], ...]."""
        if offset_ranges:
            self.events.append(
                {"time": time.time(), "member": self._member, "kind": "handled", "ranges": offset_ranges}
            )
        for partition, _, last in offset_ranges:
            self.ends[partition] = max(last, self.ends.get(partition, -1))


class AssignmentRecorder:
    """Records in ``events`` when `member` is assigned a partition or loses one, in the format of group_log.py.

    Pass ``on_rebalance`` as the consumer's post_rebalance_callback.
    """

    def __init__(self, member):
        self.events = []
        self._member = member

    def on_rebalance(self, consumer, old, new):
        for kind, tps in ("lost", set(old) - set(new)), ("take", set(new) - set(old)):
            if tps:
                partitions = sorted(partition for _, partition in tps)
                self.events.append(dict(time=time.time(), member=self._member, kind=kind, partitions=partitions))


def have_reached_offsets(ends, recorders):
    """Return whether each offset in `ends` ({partition: offset}) has been reached by at least one recorder."""
    return all(any(each.ends.get(partition, -1) >= last for each in recorders) for partition, last in ends.items())


class RecordingApp(App):
    """An App that records its deliveries in ``recorder``. It appends each KielError to ``errors`` and continues."""

    def __init__(self, consumer, topic, name):
        self.recorder = DeliveryRecorder(name)
        self.errors = []
        super().__init__(consumer, topic)

    @gen.coroutine
    def _run(self, topic, start, max_records):
        while self._running:
            try:
                batch = yield self.consumer.consume_records(topic)
            except KielError as error:
                if not self._running:
                    return
                self.errors.append("%s: %s" % (type(error).__name__, error))
                yield gen.sleep(0.1)
            else:
                self.recorder.add(ranges(batch))
