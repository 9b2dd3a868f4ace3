"""Replaces GroupedConsumer processes that run the Tornado guide's loops, while records keep arriving."""

import json
import os
import time

from tornado import gen, ioloop

from tests.support import process
from tests.support.waiting import until

RECORDS_PER_SECOND = 2000
MAX_BURST = 400
PARTITIONS = 6
GUIDE_SETTINGS = {
    "auto_offset_reset": "earliest",
    "fetch_interval_ms": 20,
    "connect_in_background": True,
}

# Earlier releases run this program too, also on Python 2.7.
MEMBER = """
import json, logging, sys, time
from tornado import gen, ioloop
import kiel

broker, zookeeper, topics, settings = json.loads(sys.argv[1])
handled = open("handled", "a", 1)
logging.basicConfig()

@gen.coroutine
def handle(number):
    handled.write("%f %d\\n" % (time.time(), number))

@gen.coroutine
def hand_written_loop(consumer, topic, handle):
    while not consumer.closing:
        for value in (yield consumer.consume(topic)):
            yield handle(value)
        consumer.acknowledge(topic)

consume_until_closed = getattr(kiel, "consume_until_closed", hand_written_loop)

@gen.coroutine
def main():
    member = kiel.GroupedConsumer([broker], topics[0], [zookeeper], **settings)
    yield member.connect()
    loops = [consume_until_closed(member, topic, handle) for topic in topics]
    yield member.wait_until_ready()
    open("ready", "w").close()
    yield kiel.run_until_stopped(member, *loops)

ioloop.IOLoop.current().run_sync(main)
"""


class Deploy:
    def __init__(self, *arguments):
        self._arguments = json.dumps(arguments)
        self.members = []
        self.sent_at = []
        self.is_producing = True

    @gen.coroutine
    def start_member(self, python):
        member = process.Server("kiel-member-")
        self.members.append(member)
        member.start([*python, "-c", MEMBER, self._arguments])
        yield until(lambda: os.path.exists(os.path.join(member.directory, "ready")), 60, describe=member.log)

    @gen.coroutine
    def stop_oldest(self):
        member = next(each for each in self.members if each.running)
        assert (yield ioloop.IOLoop.current().run_in_executor(None, member.stop)) == 0, member.log()

    @gen.coroutine
    def produce(self, producer, topic):
        began = time.time()
        while self.is_producing:
            sending = [gen.sleep(0.05)]
            due = int((time.time() - began) * RECORDS_PER_SECOND)
            # On an overloaded machine, unlimited bursts would take longer each time.
            for number in range(len(self.sent_at), min(due, len(self.sent_at) + MAX_BURST)):
                self.sent_at.append(time.time())
                sending.append(producer.produce(topic, number, partition=number % PARTITIONS))
            yield sending

    def handled(self):
        """Return [(time, record number)] in the order of handling."""
        rows = []
        for member in self.members:
            with open(os.path.join(member.directory, "handled")) as lines:
                rows += [line.split() for line in lines if line.endswith("\n")]
        return sorted((float(at), int(number)) for at, number in rows)

    def until_handled(self, count):
        def missing():
            return sorted(set(range(count)).difference(number for _, number in self.handled()))

        def describe():
            logs = "\n".join(member.log() for member in self.members)
            return "%d sent, %d missing, from %s\n%s" % (len(self.sent_at), len(missing()), missing()[:10], logs)

        return until(lambda: not missing(), 60, interval=1, describe=describe)


@gen.coroutine
def roll(deploy, producer, topic, pythons):
    """Run two members, and replace the oldest with each further one. Return the figures.

    `pythons` has the command that starts each member's interpreter. Each record must be handled once, and in order.
    """
    try:
        yield producer.connect()
        for python in pythons[:2]:
            yield deploy.start_member(python)
        producing = deploy.produce(producer, topic)
        for python in pythons[2:]:
            yield deploy.start_member(python)
            yield deploy.stop_oldest()
            yield deploy.until_handled(len(deploy.sent_at) + RECORDS_PER_SECOND)
        deploy.is_producing = False
        yield producing
        yield deploy.until_handled(len(deploy.sent_at))
        handled = deploy.handled()
    finally:
        deploy.is_producing = False
        for member in deploy.members:
            member.close()
        yield producer.close()
    for partition in range(PARTITIONS):
        numbers = [number for _, number in handled if number % PARTITIONS == partition]
        assert numbers == list(range(partition, len(deploy.sent_at), PARTITIONS))
    delays = sorted(at - deploy.sent_at[number] for at, number in handled)
    figures = len(handled), delays[len(delays) // 2], delays[-1]
    return "%d records, median delay %.2f s, longest stall %.1f s" % figures
