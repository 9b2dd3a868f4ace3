"""An application's own offset storage."""

from tornado import gen


class Store:
    """Offsets by (topic, partition). Each load first raises the next of ``errors``."""

    def __init__(self, offsets=(), errors=()):
        self.offsets = dict(offsets)
        self.errors = list(errors)

    @gen.coroutine
    def load(self, topic, partition):
        yield gen.moment
        if self.errors:
            raise self.errors.pop(0)
        raise gen.Return(self.offsets.get((topic, partition)))

    @gen.coroutine
    def save(self, topic, partition, offset):
        self.offsets[topic, partition] = offset
