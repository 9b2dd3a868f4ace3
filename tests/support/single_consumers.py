"""Reads the topic "t" from its beginning with a SingleConsumer."""

from tornado import gen

from tests.support.clients import consumer_of
from tests.support.consuming import gathered


@gen.coroutine
def single_consumer(cluster, **options):
    consumer = yield consumer_of(cluster, **dict({"max_wait_time": 50}, **options))
    yield consumer.determine_offsets("t", consumer.BEGINNING)
    return consumer


def take(consumer, count):
    return gathered(consumer, "t", count, start=None)
