"""What tests of consumers need: records that no client of kiel's wrote, and a consumer that reacts quickly."""
import json
import os
import time

from tornado import gen

from kiel import SingleConsumer
from tests.testing.wire import Wire, batch_of


class Noting(SingleConsumer):
    """Keeps what its brokers answered to fetches: [(session epoch, partitions asked for, partitions told, error)].

    ``sources`` are the ids of those that sent records, in order.
    """

    def __init__(self, *args, **options):
        super(Noting, self).__init__(*args, **options)
        self.fetches, self.sources, self.session_id = [], [], 0

    def handle_fetch_response(self, response):
        request = response.request
        asked, told = [sum(len(topic.partitions) for topic in each) for each in (request.topics, response.responses)]
        self.fetches.append((request.session_epoch, asked, told, response.error_code))
        self.session_id = response.session_id or self.session_id
        if any(part.records for topic in response.responses for part in topic.partitions):
            self.sources.append(response.broker_id)
        return super(Noting, self).handle_fetch_response(response)


@gen.coroutine
def gathered(consumer, topic, count, start=SingleConsumer.BEGINNING, seconds=60, records=False, **options):
    """The next `count` values (or records) of a topic, or a few more."""
    consume = consumer.consume_records if records else consumer.consume
    found, end = [], time.time() + seconds
    while len(found) < count:
        assert time.time() < end, "of %d records %d came: %.300r" % (count, len(found), found)
        found += yield consume(topic, start=start, **options)
    return found


class Writer(object):
    """Appends to the topics of an EmbeddedCluster, over sockets of its own."""

    def __init__(self, cluster):
        self._cluster, self._wires = cluster, {}

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        for wire in self._wires.values():
            wire.__exit__()

    def write(self, topic, values, partition=0, codec=0):
        """One batch; values that aren't bytes or None become JSON. Gives its first offset."""
        values = [each if each is None or isinstance(each, bytes) else json.dumps(each).encode() for each in values]
        leader = self._wire(1).metadata(topic).topics[0].partitions[partition].leader_id
        answer = self._wire(leader).produce(topic, batch_of(*values, codec=codec), partition)
        assert answer.error_code == 0
        return answer.base_offset

    def _wire(self, broker_id):
        if broker_id not in self._wires:
            self._wires[broker_id] = Wire(self._cluster.brokers[broker_id - 1])
        return self._wires[broker_id]


def open_files():
    """How many files and sockets this process has open."""
    return len(os.listdir("/dev/fd"))
