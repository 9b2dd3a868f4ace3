"""Requests that the protocol scenarios share."""

import time

from kiel.protocol import errors, offset_fetch, records
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.protocol.init_producer_id import InitProducerIdRequest
from tests.support.waiting import block_until

TRANSIENT = "COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR", "CONCURRENT_TRANSACTIONS"


def error_of(response):
    return errors.lookup(response.error_code).name


def repeat(request, condition=lambda response: error_of(response) not in TRANSIENT):
    return block_until(request, accept=condition, interval=0.02)


def describe(wire, group):
    return wire.ask(DescribeGroupsRequest(groups=[group]), 5).groups[0]


def sequenced(*producer):
    builder = records.BatchBuilder()
    builder.append(int(time.time() * 1000), None, b"1", None)
    return builder.build(*producer)


def initialize(wire, name, timeout_ms=120000):
    request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=timeout_ms)
    response = repeat(lambda: wire.ask(request, 5))
    return dict(transactional_id=name, producer_id=response.producer_id, producer_epoch=response.producer_epoch)


def stable_offset(wire, group, topic):
    topics = [offset_fetch.OffsetFetchRequestTopic(name=topic, partition_indexes=[0])]
    request = offset_fetch.OffsetFetchRequest(group_id=group, topics=topics, require_stable=True)
    result = wire.ask(request, 7).topics[0].partitions[0]
    return error_of(result) if result.error_code else result.committed_offset
