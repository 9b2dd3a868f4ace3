"""Before Kafka 0.11, the commit metadata of process() identifies the log that its finished records belong to."""

import asyncio

import pytest

from kiel.consuming.partitions import fingerprints
from kiel.coordination.offsets import commit_tags
from kiel.handlers.tracker import commit_metadata
from kiel.protocol import records
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.group_scripts import committed
from tests.support.scripted import KAFKA_0_10, HangUp, ScriptedCluster
from tests.support.waiting import until

OLD = [0, 1, 2]
NEW = [10, 11, 12, 13]


def old_cluster():
    cluster = ScriptedCluster(1, KAFKA_0_10)
    cluster.topics = {"t": {0: 1}}
    return cluster


def write(kafka, values):
    for value in values:
        builder = records.builder(1)
        builder.append(1000, b"%d" % value, b"%d" % value, None)
        kafka.append("t", 0, builder.build())


def replace(kafka):
    kafka.log("t", 0).cut(0)
    write(kafka, NEW)


class Worker:
    """Runs process(). The record with the value `stuck` never finishes."""

    def __init__(self, kafka, stuck=None, **options):
        self._kafka = kafka
        self._options = options
        self._stuck = stuck
        self.handled = []

    async def _handle(self, record):
        if record.value == self._stuck:
            await asyncio.Event().wait()
        self.handled.append(record.value)

    async def __aenter__(self):
        self._consumer = await member_of(self._kafka, rebalance_drain_ms=10, **self._options)
        self._running = asyncio.ensure_future(self._consumer.process(self._handle, concurrency=4, on_failure="skip"))
        return self

    async def __aexit__(self, *error):
        await self._consumer.close()
        await self._running


async def process_old_records(kafka, logbook, stuck):
    write(kafka, OLD)
    async with Worker(kafka, stuck) as worker:
        await until(lambda: sorted(worker.handled) == [each for each in OLD if each != stuck])
    logbook.allow("close() could not wait")


@pytest.mark.parametrize("stuck", [None, 0, 1])
@async_test
async def test_next_owner_handles_every_record_of_a_recreated_topic(logbook, stuck):
    with old_cluster() as kafka:
        await process_old_records(kafka, logbook, stuck)
        replace(kafka)
        async with Worker(kafka) as worker:
            await until(lambda: committed(kafka) == {0: 4})
        assert sorted(worker.handled) == NEW
    logbook.expect("belongs to a log that was truncated or recreated")
    logbook.expect("resetting to the earliest offset")


@async_test
async def test_latest_keeps_the_offset_without_the_finished_records_of_the_old_log(logbook):
    with old_cluster() as kafka:
        await process_old_records(kafka, logbook, stuck=1)
        replace(kafka)
        async with Worker(kafka, auto_offset_reset="latest") as worker:
            await until(lambda: committed(kafka) == {0: 4})
        assert sorted(worker.handled) == NEW[1:]
    logbook.expect("Continuing at that offset")


@async_test
async def test_next_owner_skips_the_finished_records_of_the_same_log(logbook):
    with old_cluster() as kafka:
        await process_old_records(kafka, logbook, stuck=0)
        text = kafka.group(GROUP).offsets["t", 0][1]
        assert commit_metadata.read(text, 0, 3).done == [(1, 3)]
        assert fingerprints.read(commit_tags.decoded(text), 0).offset == 2
        async with Worker(kafka) as worker:
            await until(lambda: committed(kafka) == {0: 3})
        assert worker.handled == [0]


@async_test
async def test_running_member_handles_every_record_of_a_recreated_topic(logbook):
    with old_cluster() as kafka:
        write(kafka, OLD)
        async with Worker(kafka) as worker:
            await until(lambda: committed(kafka) == {0: 3})

            def replace_and_disconnect(call):
                replace(kafka)
                return HangUp()

            kafka.brokers[0].on("fetch", [replace_and_disconnect])
            await until(lambda: committed(kafka) == {0: 4})
        assert sorted(worker.handled) == OLD + NEW
    logbook.expect("belongs to a log that was truncated or recreated")
    logbook.expect("resetting to the earliest offset")
