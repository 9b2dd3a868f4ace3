"""An application that notes when it was handed what, and how far that goes."""

import time

from tornado import gen

from kiel.exc import KielError
from tests.support.group_member import ranges
from tests.support.managing import App


class Notes(object):
    """``events`` are what `member` was handed, as in group_log.py; ``ends`` is {partition: the last offset of it}."""

    def __init__(self, member):
        self.events = []
        self.ends = {}
        self._member = member

    def add(self, handed):
        """`handed` is [[partition, first offset, last offset], ...]."""
        if handed:
            self.events.append({"time": time.time(), "member": self._member, "kind": "handled", "ranges": handed})
        for partition, _, last in handed:
            self.ends[partition] = max(last, self.ends.get(partition, -1))


class Takings(object):
    """``events`` are when `member` began with which partition, and lost it, as in group_log.py.

    `note` is to be the consumer's post_rebalance_callback.
    """

    def __init__(self, member):
        self.events = []
        self._member = member

    def note(self, consumer, old, new):
        for kind, places in ("lost", set(old) - set(new)), ("take", set(new) - set(old)):
            if places:
                partitions = sorted(partition for _, partition in places)
                self.events.append(dict(time=time.time(), member=self._member, kind=kind, partitions=partitions))


def have_come_to(ends, notes):
    """Whether those who have these Notes have come, among them, to these ends of partitions, or further."""
    return all(any(each.ends.get(partition, -1) >= last for each in notes) for partition, last in ends.items())


class NotingApp(App):
    """An App whose ``notes`` are Notes. It goes on after what it is told, the texts in ``errors``."""

    def __init__(self, consumer, topic, name):
        self.notes = Notes(name)
        self.errors = []
        super(NotingApp, self).__init__(consumer, topic)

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
                self.notes.add(ranges(batch))
