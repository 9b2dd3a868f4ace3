"""A member of a group, in a process of its own, that blocks its event loop when a record says "hold".

It resumes when a file named "resume" appears in its working directory.

It prints a line of JSON for each thing that happens, [time, kind, values]: "hold" and "on" as it begins and ends to
hold the loop, "took" with the [partition, offset] pairs of a batch, "state" with the membership's state, the number
of partitions and the member id, "log" with the level and the text.
"""
import json
import logging
import os
import sys
import time

from tornado import gen, ioloop

from kiel import ManagedConsumer


def tell(kind, *values):
    sys.stdout.write(json.dumps([time.time(), kind, values]) + "\n")
    sys.stdout.flush()


class Teller(logging.Handler):
    def emit(self, record):
        tell("log", record.levelname, record.getMessage())


@gen.coroutine
def watch(consumer, topic):
    before = None
    while True:
        health = consumer.health()
        now = health["state"], len(health["assigned"].get(topic, [])), health["member_id"]
        if now != before:
            tell("state", *now)
        before = now
        yield gen.sleep(0.01)


class Handler(object):
    def __init__(self):
        self._may_hold = True

    def handle(self, batch):
        if self._may_hold and any(record.value == "hold" for record in batch):
            self._may_hold = False
            tell("hold")
            while not os.path.exists("resume"):
                time.sleep(0.05)
            tell("on")


@gen.coroutine
def main(brokers, group, topic, session_ms):
    handler = Handler()
    consumer = ManagedConsumer(
        brokers, group, [topic], session_timeout_ms=int(session_ms), auto_offset_reset="earliest", max_wait_time=300
    )
    yield consumer.connect()
    ioloop.IOLoop.current().spawn_callback(watch, consumer, topic)
    while True:
        batch = yield consumer.consume_records(topic, max_records=10)
        if batch:
            tell("took", [[record.partition, record.offset] for record in batch])
        handler.handle(batch)


if __name__ == "__main__":
    logging.getLogger().addHandler(Teller())
    logging.getLogger().setLevel(logging.INFO)
    ioloop.IOLoop.current().run_sync(lambda: main(*sys.argv[1:]))
