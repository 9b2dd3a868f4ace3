"""Records a share group's traffic: the locks that brokers grant, and the requests and responses of each worker."""

import logging
import re

import kiel
from kiel.testing.state import batch_format
from tests.simulation.checks.share_locks import ACKNOWLEDGEMENT_SECONDS
from tests.simulation.share_history import (
    ACCEPT,
    ACKNOWLEDGEMENT_TYPES,
    NEVER,
    REJECT,
    RENEW,
    Acknowledgement,
    Assignment,
    Delivery,
    Request,
)

GROUP = "workers"
TOPIC = "jobs"

# A response is late if it takes this much longer than its wait and its round trip.
LATE_SECONDS = 0.05

_DROP = re.compile(r"last delivery .* of \S+\[(\d+)\] at offsets? (\d+)(?: to (\d+))? ended unfinished")


def job_id(value):
    return int(value.partition(b" ")[0])


def acquired_offsets(response):
    """Return ((topic id, partition), offset, delivery count) for each record that a ShareFetch response acquires."""
    return [
        ((topic.topic_id, each.partition_index), offset, acquired.delivery_count)
        for topic in response.responses
        for each in topic.partitions
        for acquired in each.acquired_records
        for offset in range(acquired.first_offset, acquired.last_offset + 1)
    ]


class Observer(logging.Handler):
    """Fills a ShareRun. ``jobs`` is {((topic id, partition), offset): Job}, and ``workers`` is {process: Worker}."""

    def __init__(self, world, run):
        super().__init__(logging.ERROR)
        self.world = world
        self.run = run
        self.jobs = {}
        self.workers = {}
        # {Delivery: (connection, partition index, leader epoch)}
        self._locks = {}
        # {member id: Worker}
        self._members = {}

    def emit(self, record):
        """Note the last deliveries that an error log names. It does not say in which incarnation of the topic."""
        for partition, first, last in _DROP.findall(record.getMessage()):
            # The offsets for which an older topic's job explains the log
            explained = set()
            for ((_, index), offset), job in self.jobs.items():
                deliveries = [each for each in job.deliveries if each.count >= self.run.limit]
                if deliveries and index == int(partition) and int(first) <= offset <= int(last or first):
                    job.logged_at = min(job.logged_at, self.world.now())
                    if offset not in explained and job.dropped_at == NEVER:
                        job.dropped_at = self.world.now()
                        if deliveries[-1].received_at < NEVER and deliveries[-1].outcome not in (ACCEPT, REJECT):
                            explained.add(offset)

    def on_response(self, channel, call, response):
        if call.api in ("share_fetch", "share_acknowledge") and not channel.connection.is_open:
            self._note_late_request(channel)
        if call.api == "share_fetch":
            self._members[call.body.member_id] = self.workers[channel.connection.socket.process]
            self._note_acquired(channel, response)
        elif call.api == "produce":
            self._note_dead_letters(call.body, response)

    def _note_late_request(self, channel):
        """A request from a closed connection can take over the session of a newer one, and end it."""
        for each in self.workers[channel.connection.socket.process].deliveries:
            if each.broker_id == channel.broker.node_id and each.confirmed_at == NEVER:
                each.broken_at = min(each.broken_at, self.world.now())

    def note_expired(self, member_id, partition):
        for each in self._members[member_id].deliveries:
            if self._locks[each][1] == partition and each.confirmed_at == NEVER:
                each.broken_at = min(each.broken_at, self.world.now())

    def _note_acquired(self, channel, response):
        worker = self.workers[channel.connection.socket.process]
        acquired = acquired_offsets(response)
        for partition, offset, count in acquired:
            job = self.jobs[partition, offset]
            for earlier in job.deliveries[-1:]:
                self.inspect_lock(earlier)
            delivery = Delivery(job, worker, count, channel.broker.node_id, self.world.now())
            job.deliveries.append(delivery)
            worker.deliveries.append(delivery)
            self._locks[delivery] = channel.connection, partition[1], self._leader_epoch(partition[1])
        if acquired:
            text = ", ".join(map(str, worker.deliveries[-len(acquired) :]))
            self.world.history.log("broker", f"{channel.connection.name} acquires {text}")

    def _note_dead_letters(self, request, response):
        for topic, results in zip(request.topic_data, response.responses):
            for data, result in zip(topic.partition_data, results.partition_responses):
                (batch,) = batch_format.parse(data.records.tobytes())
                for row in () if result.error_code else batch_format.rows(batch):
                    job = self.run.jobs[job_id(row[3])]
                    job.dead_lettered_at = min(job.dead_lettered_at, self.world.now())

    def _leader_epoch(self, partition):
        return self.world.cluster.state.epochs.get((TOPIC, partition))

    def inspect_lock(self, delivery):
        connection, partition, epoch = self._locks[delivery]
        is_broken = not connection.is_open or self._leader_epoch(partition) != epoch
        if is_broken and delivery.confirmed_at == NEVER:
            delivery.broken_at = min(delivery.broken_at, self.world.now())

    def decide(self, delivery, verdict):
        """Record the application's verdict."""
        now = self.world.now()
        if delivery.verdict is None:
            self.world.history.log(delivery.worker.name, f"{verdict} {delivery}")
            delivery.verdict = verdict
            delivery.decided_at = now
            self.inspect_lock(delivery)
            self.world.network.call_at(now + 0.99 * ACKNOWLEDGEMENT_SECONDS, self.inspect_lock, delivery)


class ObservedConsumer(kiel.ShareConsumer):
    """A ShareConsumer that adds its requests and responses to a Worker, through the documented dispatch methods."""

    def __init__(self, observer, process, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self.__observer = observer
        self.__process = process
        self.__worker = observer.workers[process]
        self.__now = observer.world.now
        self.__in_flight = {}
        # {(broker id, partition, offset): the latest Delivery that it has received}
        self.__received = {}

    def send(self, requests, *arguments):
        recorded = [
            self.__note_request(broker_id, request)
            for broker_id, request in requests.items()
            if request.api in ("share_fetch", "share_acknowledge") and not self.__process.has_crashed
        ]
        sending = super().send(requests, *arguments)
        for each in recorded:
            sending.add_done_callback(lambda _, each=each: setattr(each, "ended_at", min(each.ended_at, self.__now())))
        return sending

    def __note_request(self, broker_id, request):
        recorded = Request(broker_id, request.api == "share_fetch", request.share_session_epoch, sent_at=self.__now())
        recorded.is_troubled = True
        named = {(topic.topic_id, each.partition_index): each for topic in request.topics for each in topic.partitions}
        for partition, data in named.items():
            for batch in data.acknowledgement_batches:
                types = batch.acknowledge_types
                for index, offset in enumerate(range(batch.first_offset, batch.last_offset + 1)):
                    kind = ACKNOWLEDGEMENT_TYPES[types[index % len(types)]]
                    delivery = self.__received.get((broker_id, partition, offset))
                    recorded.acknowledgements.append(Acknowledgement(partition, offset, kind, delivery))
        if recorded.is_fetch:
            # A request without a byte budget only reopens the session.
            recorded.max_records = request.max_records if request.max_bytes > 1 else 0
            recorded.partitions = frozenset(named)
            forgotten = request.forgotten_topics_data
            recorded.forgotten = frozenset((topic.topic_id, each) for topic in forgotten for each in topic.partitions)
        if recorded.acknowledgements:
            text = ", ".join(f"{each.type} {each.delivery}" for each in recorded.acknowledgements)
            self.__process.log(f"sends broker {broker_id} {text}")
        self.__worker.requests.append(recorded)
        self.__in_flight[id(request)] = recorded, request
        return recorded

    def __note_response(self, response):
        recorded, request = self.__in_flight.pop(id(response.request), (None, None))
        if recorded is None or self.__process.has_crashed:
            return
        now = self.__now()
        recorded.ended_at = now
        results = {
            (topic.topic_id, each.partition_index): each for topic in response.responses for each in topic.partitions
        }
        field = "acknowledge_error_code" if recorded.is_fetch else "error_code"
        for each in recorded.acknowledgements:
            is_stored = each.partition in results and not getattr(results[each.partition], field)
            if is_stored and each.type != RENEW and each.delivery is not None:
                each.delivery.outcome = each.type
                each.delivery.confirmed_at = now
        expected = getattr(request, "max_wait_ms", 0) / 1000 + 2 * self.__observer.world.network.latency
        has_error = response.error_code or any(each.error_code or getattr(each, field) for each in results.values())
        is_late = now - recorded.sent_at > expected + LATE_SECONDS
        recorded.is_troubled = bool(has_error or is_late or response.throttle_time_ms)
        if recorded.max_records:
            acquired = acquired_offsets(response)
            recorded.is_empty = not acquired
            recorded.is_throttled = bool(response.throttle_time_ms and not (acquired or response.error_code))
            for partition, offset, count in acquired:
                (delivery,) = [
                    each for each in self.__observer.jobs[partition, offset].deliveries if each.count == count
                ]
                delivery.received_at = now
                self.__received[recorded.broker_id, partition, offset] = delivery

    def handle_share_fetch_response(self, response):
        self.__note_response(response)
        return super().handle_share_fetch_response(response)

    def handle_share_acknowledge_response(self, response):
        self.__note_response(response)
        return super().handle_share_acknowledge_response(response)

    def handle_share_group_heartbeat_response(self, response):
        if response.assignment is not None:
            topics = response.assignment.topic_partitions
            partitions = frozenset((topic.topic_id, each) for topic in topics for each in topic.partitions)
            self.__worker.assignments.append(Assignment(self.__now(), partitions))
        return super().handle_share_group_heartbeat_response(response)

    def handle_describe_configs_response(self, response):
        self.__worker.limit_read_at = min(self.__worker.limit_read_at, self.__now())
        return super().handle_describe_configs_response(response)
