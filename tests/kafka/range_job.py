"""A job that prints the values of a time range: ``range_job BROKERS ZOOKEEPER NAME KIND STYLE FROM UNTIL``."""

import datetime
import logging
import os
import sys

from tornado import gen, ioloop

import kiel

# The next run waits this long for a killed one.
SESSION_MS = 6000


def utc(seconds):
    return datetime.datetime(1970, 1, 1) + datetime.timedelta(seconds=int(seconds))


@gen.coroutine
def export(value):
    yield gen.sleep(0.005)
    os.write(1, b"%d\n" % value)


@gen.coroutine
def main(brokers, zk_hosts, name, kind, style, start, end):
    @gen.coroutine
    def seek_once(consumer, old, new):
        committed = yield consumer.committed(name)
        unread = [number for topic, number in new - old if topic == name and committed[number] is None]
        yield consumer.seek_to_time(name, utc(start), unread)

    options = dict(post_rebalance_callback=seek_once, max_poll_records=20, auto_commit_interval_ms=100)
    if kind == "zookeeper":
        topics = [name] if style == "process" else None
        options.update(topics=topics, zk_session_timeout_ms=SESSION_MS)
        consumer = kiel.GroupedConsumer(brokers, name, zk_hosts, **options)
    else:
        if kind == "classic":
            options.update(session_timeout_ms=SESSION_MS, heartbeat_interval_ms=500)
        consumer = kiel.ManagedConsumer(brokers, name, [name], group_protocol=kind, **options)
    yield consumer.connect()
    done = consumer.stop_at(name, utc(end))
    if style == "process":
        yield kiel.run_until_stopped(consumer, consumer.process(lambda each: export(each.value), concurrency=2), done)
    while not done.done():
        for value in (yield consumer.consume(name)):
            yield export(value)
    yield consumer.close()
    yield done


if __name__ == "__main__":
    logging.basicConfig()
    ioloop.IOLoop.current().run_sync(lambda: main(*sys.argv[1:]))
