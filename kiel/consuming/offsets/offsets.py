"""Looking offsets up by the list-offsets API: what to ask of whom, and what an answer says."""
import collections
from typing import TYPE_CHECKING

from tornado import gen

from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.exc import KielError
from kiel.protocol import errors
from kiel.protocol.list_offsets import EARLIEST, LATEST, ListOffsetsPartition, ListOffsetsTopic, OffsetRequest

# What auto_offset_reset asks the list-offsets API for.
RESETS = {"earliest": EARLIEST, "latest": LATEST}

LEADER_NOT_AVAILABLE = errors.named("LEADER_NOT_AVAILABLE").code


class OffsetAndTimestamp(collections.namedtuple("OffsetAndTimestamp", ("offset", "timestamp"))):
    """An offset and its record's timestamp in milliseconds since 1970 (-1 for the earliest or latest offset)."""

    # That of the record there, or of the last one before an end, where the broker tells it
    leader_epoch = UNKNOWN

    if TYPE_CHECKING:
        offset = 0  # type: int
        timestamp = 0  # type: int


@gen.coroutine
def ask(client, wanted, uncommitted=False):
    """Ask each partition's leader once for `wanted`, {(topic, partition): timestamp in ms, LATEST or EARLIEST}.

    ({(topic, partition): OffsetAndTimestamp, or the KielError}, {broker_id: what its request ended with})

    With `uncommitted`, LATEST is the high watermark whatever the client's isolation level. A timestamp is always
    looked up as read_uncommitted, because a broker otherwise finds no record behind an open transaction.
    """
    cluster = client.cluster
    read_committed = client._reads_committed and not uncommitted
    times = {tp: timestamp for tp, timestamp in wanted.items() if timestamp >= 0}
    if read_committed and times:
        # A request has one isolation level.
        found, results = yield ask(client, times, uncommitted=True)
        others = {tp: timestamp for tp, timestamp in wanted.items() if tp not in times}
        more, later = (yield ask(client, others)) if others else ({}, {})
        failures = {broker_id: each for broker_id, each in results.items() if isinstance(each, KielError)}
        return (found | more, results | later | failures)
    requests = build_requests(wanted, cluster.leader, read_committed, cluster.leader_epoch)
    client.heal_cluster = client.heal_cluster or not requests
    results = yield client.send(requests)
    return (merge(wanted, requests, results), results)


def build_requests(wanted, leader, read_committed, leader_epoch=lambda topic, partition: -1):
    """{broker_id: OffsetRequest} for `wanted`, {(topic, partition): timestamp in ms, LATEST or EARLIEST}.

    `leader` gives a partition's leader, and `leader_epoch` the epoch of that, if it is known; a partition that has no
    leader is left out.
    """
    by_broker = {}
    for (topic, partition), timestamp in sorted(wanted.items()):
        broker_id = leader(topic, partition)
        if broker_id is not None:
            topics = by_broker.setdefault(broker_id, {})
            topics.setdefault(topic, []).append(
                ListOffsetsPartition(
                    partition_index=partition,
                    current_leader_epoch=leader_epoch(topic, partition),
                    timestamp=timestamp,
                )
            )
    return {
        broker_id: OffsetRequest(
            replica_id=-1,
            isolation_level=int(read_committed),
            topics=[ListOffsetsTopic(name=topic, partitions=asked) for topic, asked in topics.items()],
        )
        for broker_id, topics in by_broker.items()
    }


def read_response(response):
    """{(topic, partition): OffsetAndTimestamp or the partition's BrokerError}."""
    return {
        (topic.name, found.partition_index): (
            errors.exception(found.error_code, about="%s[%d]" % (topic.name, found.partition_index))
            if found.error_code
            else _read(found)
        )
        for topic in response.topics
        for found in topic.partitions
    }


def _read(found):
    told = OffsetAndTimestamp((found.old_style_offsets or [found.offset])[0], found.timestamp)
    told.leader_epoch = found.leader_epoch
    return told


def merge(wanted, requests, results):
    """For each partition of `wanted` the OffsetAndTimestamp or KielError after `requests` had `results`."""
    known = {}
    for broker_id, request in requests.items():
        result = results[broker_id]
        for topic in request.topics:
            for asked in topic.partitions:
                tp = (topic.name, asked.partition_index)
                known[tp] = result if isinstance(result, KielError) else result.get(tp)
    for tp in wanted:
        if known.get(tp) is None:
            known[tp] = errors.exception(LEADER_NOT_AVAILABLE, about="%s[%d]" % tp)
    return known
