"""Follows the manual's procedure for a record that keeps failing, on real servers."""

import asyncio
import json
import re
import shlex
import sys
import uuid

import pytest

import kiel
from tests.docs import blocks
from tests.support import commands
from tests.support.waiting import until

PROCEDURE = blocks.section("docs/failures.rst", "Skipping a record that keeps failing")
LOG_LINE, SKIP, REPLAY = re.findall(r"(?m)^ {4}(\S.*)", PROCEDURE)[:3]
BAD_ORDER = {"item": "tea"}

pytestmark = [pytest.mark.slow, pytest.mark.kafka]


@pytest.mark.parametrize("kind, batch", [("zookeeper", True), ("managed", False)])
def test_procedure_skips_and_replays_only_the_bad_record(kafka, zookeeper, tmp_path, caplog, logbook, kind, batch):
    name = "failing-" + uuid.uuid4().hex
    kafka.create_topic(name, partitions=3)
    handled = []

    def faulty_handler(records):
        if all([record.value["id"] for record in records]):
            handled.extend(records)

    async def run_member(handler, operate):
        settings = {"topics": [name], "auto_offset_reset": "earliest"}
        if kind == "zookeeper":
            member = kiel.GroupedConsumer(kafka.bootstrap, name, [zookeeper.address], **settings)
        else:
            member = kiel.ManagedConsumer(kafka.bootstrap, name, **settings)
        async with member:
            handle = handler if batch else lambda record: handler([record])
            loop = kiel.consume_until_closed(member, name, handle, records=True, batch=batch)
            await operate()
        await loop

    async def produce(partition, orders, **options):
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce(name, each, partition=partition, **options) for each in orders])

    def enter(command):
        command = re.sub("orders|billing", name, command)
        command = re.sub("^kiel", shlex.quote(sys.executable) + " -m kiel", command)
        shell = ["sh", "-c", "cd %s && %s" % (shlex.quote(str(tmp_path)), command)]
        status, output, errors = commands.run(tmp_path, shell, KIEL_BROKERS=kafka.bootstrap[0])
        assert status == 0, errors
        return output.decode() + errors

    def orders(first, last):
        return [{"id": number} for number in range(first, last + 1)]

    asyncio.run(produce(2, orders(1, 1200) + [BAD_ORDER] + orders(1201, 1210), key=b"ann", headers=[("via", b"web")]))
    asyncio.run(produce(0, orders(1211, 1220)))
    logged = re.sub("orders|billing", name, re.escape(LOG_LINE).replace("9", r"\d+"))

    async def skip():
        await until(lambda: len(handled) == 1210 and re.search(logged, caplog.text))
        await asyncio.get_running_loop().run_in_executor(None, enter, SKIP + " --yes")
        await until(lambda: len(handled) >= 1220)

    asyncio.run(run_member(faulty_handler, skip))
    assert json.loads(json.loads(enter("cat bad.jsonl"))["value"]) == BAD_ORDER
    assert sorted(record.value["id"] for record in handled) == list(range(1, 1221))

    enter(REPLAY)
    replayed = []
    asyncio.run(run_member(replayed.extend, lambda: until(lambda: replayed)))
    (record,) = replayed
    assert (record.partition, record.key, record.value) == (2, b"ann", BAD_ORDER)
    assert list(record.headers) == [("via", b"web")]
    logbook.expect("the handler failed for")
    logbook.expect("at offset 1200, as requested")
