"""librdkafka's consumer as a process of its own, that does and logs the same as group_member.py.

python -m tests.support.librdkafka_member '{"name": ..., "log": path, "brokers": [...], "group": ..., "topic": ...,
    "options": {librdkafka's settings}}'
"""

import collections
import json
import signal
import sys

from tests.support.group_member import Log, ranges

Place = collections.namedtuple("Place", "partition offset")


class Member(object):
    def __init__(self, name, log, brokers, group, topic, options):
        from confluent_kafka import Consumer

        self.log = Log(log, name)
        self.stopping = False
        settings = {"bootstrap.servers": ",".join(brokers), "group.id": group, "log_level": 0}
        self.consumer = Consumer(dict(settings, **options))
        news = {"on_assign": self.note("take"), "on_revoke": self.note("release"), "on_lost": self.note("lost")}
        self.consumer.subscribe([topic], **news)

    def note(self, kind):
        return lambda _, places: self.log(kind, partitions=sorted(place.partition for place in places))

    def stop(self, *_):
        self.stopping = True

    def run(self):
        while not self.stopping:
            batch = self.consumer.consume(500, 0.05)
            handled = [Place(each.partition(), each.offset()) for each in batch if each.error() is None]
            if handled:
                self.log("handled", ranges=ranges(handled))
        self.consumer.close()
        self.log("closed")


if __name__ == "__main__":
    member = Member(**json.loads(sys.argv[1]))
    signal.signal(signal.SIGTERM, member.stop)
    member.run()
