"""A member of a group as a process of its own: it handles what it gets until SIGTERM comes, and logs what it does.

    python -m tests.support.group_member '{"name": ..., "log": path, "brokers": [...], "group": ..., "topic": ...,
        "protocol": the name of one of kiel's classes, or null for the default, "options": {...}}'

An error that it is told ends it, unless "on_trial" is true: then it logs that and goes on.

With "zk_hosts" among the options it is a GroupedConsumer, and otherwise a ManagedConsumer.
group_log.py says what the log's lines are.
"""
import json
import logging
import os
import signal
import sys
import time

from tornado import gen, ioloop

import kiel

# What the application does with a batch.
HANDLING_SECONDS = 0.005


class Log(object):
    """Each line is written as soon as it happens, by one call: what was written survives kill -9."""

    def __init__(self, path, member):
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        self._member = member

    def __call__(self, kind, **details):
        event = dict(details, time=time.time(), member=self._member, kind=kind)
        os.write(self._file, json.dumps(event).encode("ascii") + b"\n")


class Member(object):
    def __init__(self, name, log, brokers, group, topic, protocol, options, on_trial=False):
        self.log, self.topic = Log(log, name), topic
        self.held, self.stopping = set(), False
        self.on_trial = on_trial
        if protocol is not None:
            options = dict(options, membership_protocol=getattr(kiel, protocol))
        consumer = kiel.GroupedConsumer if "zk_hosts" in options else kiel.ManagedConsumer
        topics = None if "partitions" in options else [topic]
        self.consumer = consumer(
            brokers, group, topics=topics, pre_rebalance_callback=self.before, post_rebalance_callback=self.after,
            **options
        )

    def before(self, consumer, revoked):
        given_up = {partition for _, partition in revoked}
        self.log("release", partitions=sorted(given_up))
        self.held -= given_up

    def after(self, consumer, old, new):
        now = {partition for _, partition in new}
        if self.held - now:
            self.log("lost", partitions=sorted(self.held - now))
        self.log("take", partitions=sorted(now - self.held))
        self.held = now

    def stop(self):
        self.stopping = True

    @gen.coroutine
    def run(self):
        yield self.consumer.connect()
        while not self.stopping:
            batch = yield self._consume()
            if batch:
                yield gen.sleep(HANDLING_SECONDS)
                self.log("handled", ranges=ranges(batch))
        yield self.consumer.close(acknowledge=True)
        self.log("closed")

    @gen.coroutine
    def _consume(self):
        try:
            batch = yield self.consumer.consume_records(self.topic)
        except kiel.KielError as error:
            if not self.on_trial:
                raise
            self.log("told", error="%s: %s" % (type(error).__name__, error))
            raise gen.Return([])
        raise gen.Return(batch)


def ranges(batch):
    """[[partition, first offset, last offset], ...] of records, in their order."""
    found = []
    for record in batch:
        if found and found[-1][0] == record.partition and found[-1][2] == record.offset - 1:
            found[-1][2] = record.offset
        else:
            found.append([record.partition, record.offset, record.offset])
    return found


def main():
    logging.basicConfig(level=logging.INFO, format="%(asctime)s.%(msecs)03d %(name)s %(levelname)s %(message)s")
    loop = ioloop.IOLoop.current()
    member = Member(**json.loads(sys.argv[1]))
    signal.signal(signal.SIGTERM, lambda *_: loop.add_callback_from_signal(member.stop))
    loop.run_sync(member.run)


if __name__ == "__main__":
    main()
