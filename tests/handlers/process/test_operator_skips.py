"""``kiel groups skip`` ends each kind of unlimited retry in process()."""

import asyncio

import pytest

import kiel
from tests.support.clients import consumer_of, member_of
from tests.support.skip_operator import Operator
from tests.support.waiting import until

COMMAND = "`kiel groups skip g t:0=2`"


def fail(*_):
    raise RuntimeError("the store is full")


def unavailable_for_two(data):
    if data == b"2":
        raise kiel.Retry("the registry is down")
    return int(data)


# {name: (the error for record 2, the consumer's settings, the options of process())}
CASES = {
    "outage": (ConnectionError(), {}, dict(outage_errors=ConnectionError)),
    "long backoff": (kiel.Retry("later", after_ms=3600000), {}, dict(outage_errors=kiel.Retry)),
    "one by one": (ConnectionError(), {}, dict(outage_errors=ConnectionError, ordering="partition")),
    "transactions": (ConnectionError(), {}, dict(outage_errors=ConnectionError, transactional_id="x")),
    "deserializer outage": (None, dict(deserializer=unavailable_for_two), {}),
    "failing on_failure": (kiel.Reject("bad"), {}, dict(on_failure=fail)),
}


@pytest.mark.parametrize("case", CASES)
def test_skip_finishes_only_the_failing_record(kiel_cluster, logbook, case):
    error, settings, options = CASES[case]
    values = []
    events = []

    def handle(record):
        if record.value == 2:
            raise error
        values.append(record.value)

    async def main():
        kiel_cluster.create_topic("t")
        kiel_cluster.produce_many("t", range(5), key=lambda _: "same")
        consumer = await member_of(kiel_cluster, **settings)
        running = asyncio.ensure_future(consumer.process(handle, on_event=events.append, **options))
        client = await consumer_of(kiel_cluster)
        assert not await Operator(client, 3).skip()
        assert await Operator(client, 2).skip()
        await until(lambda: len(values) == 4)
        status = consumer.health()["processing"]
        await consumer.close()
        await running
        await client.close()
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            assert await admin.committed("g", "t") == {"t": {0: 5}}
        assert consumer.skipped == {"t": 1}
        assert not (status["retrying"] or status["held"] or status["errors"] or status["given_up"])

    asyncio.run(main())
    assert values == [0, 1, 3, 4]
    assert [each.offset for each in events if each.kind == "skipped"] == [2]
    lines = logbook.expect("retrying")
    assert any(COMMAND in line for line in lines) == (case == "failing on_failure")
    logbook.expect("group g: skipped t[0] at offset 2")


def test_skip_removes_a_record_from_the_open_circuit_breaker(kiel_cluster, logbook):
    values = []
    recovered = []

    def handle(record):
        if not recovered:
            raise RuntimeError("down")
        values.append(record.value)

    async def main():
        kiel_cluster.create_topic("t")
        kiel_cluster.produce_many("t", range(30), key=str)
        consumer = await member_of(kiel_cluster)
        running = asyncio.ensure_future(consumer.process(handle))
        client = await consumer_of(kiel_cluster)
        await until(lambda: consumer.health().get("processing", {}).get("is_outage"))
        assert await Operator(client, 2).skip()
        recovered.append(True)
        await until(lambda: len(values) == 29)
        await consumer.close()
        await running
        await client.close()

    asyncio.run(main())
    assert sorted(values) == [each for each in range(30) if each != 2]
    assert "kiel groups skip" not in logbook.expect("circuit breaker")[0]
    logbook.expect("the handler failed")
    logbook.expect("group g: skipped t[0] at offset 2")
