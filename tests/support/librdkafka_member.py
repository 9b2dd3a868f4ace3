"""A librdkafka consumer in its own process, with the same behaviour and log format as group_member.py.

python -m tests.support.librdkafka_member '{"name": ..., "log": path, "brokers": [...], "group": ..., "topic": ...,
    "options": {librdkafka's settings}}'
"""

import collections
import json
import signal
import sys

from tests.support.group_member import Log, ranges

Position = collections.namedtuple("Position", "partition offset")


class Member:
    def __init__(self, name, log, brokers, group, topic, options):
        from confluent_kafka import Consumer

        self.log = Log(log, name)
        self.stopping = False
        settings = {"bootstrap.servers": ",".join(brokers), "group.id": group, "log_level": 0}
        self.consumer = Consumer(dict(settings, **options))
        callbacks = {
            "on_assign": self.log_callback("take"),
            "on_revoke": self.log_callback("release"),
            "on_lost": self.log_callback("lost"),
        }
        self.consumer.subscribe([topic], **callbacks)

    def log_callback(self, kind):
        return lambda _, tps: self.log(kind, partitions=sorted(tp.partition for tp in tps))

    def stop(self, *_):
        self.stopping = True

    def run(self):
        while not self.stopping:
            batch = self.consumer.consume(500, 0.05)
            handled = [Position(each.partition(), each.offset()) for each in batch if each.error() is None]
            if handled:
                self.log("handled", ranges=ranges(handled))
        self.consumer.close()
        self.log("closed")


if __name__ == "__main__":
    member = Member(**json.loads(sys.argv[1]))
    signal.signal(signal.SIGTERM, member.stop)
    member.run()
