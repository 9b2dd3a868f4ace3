"""Each failure, with each value of its setting, has the same outcome in each way to consume."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.runtime import clock
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected, consumer_of, member_of
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.schemas import share_member
from tests.support.waiting import until

GROUP = "billing"
TOPIC = "orders"
DLQ = "dlq.billing.orders"
BAD = 1
RETRY_SECONDS = 0.5

UNDECODABLE = "undecodable"
GROUPED_OUTAGE = "grouped outage"
REJECTED = "rejected"
GROUPED_REJECTION = "grouped rejection"
GROUPED_RETRY = "grouped retry"
HUNG = "hung"
DESERIALIZER_EVENTS = UNDECODABLE, GROUPED_OUTAGE
HANDLER_EVENTS = REJECTED, GROUPED_REJECTION, GROUPED_RETRY, HUNG


class Service:
    """Fails at the record BAD until `is_fixed`. An outage, a Retry and a hang end after one attempt."""

    def __init__(self, event):
        self.event = event
        self.is_fixed = False
        self.failed_at = []
        self.handled = {}
        self.reported = []

    def _fails(self, value, events):
        if value != BAD or self.is_fixed or self.event not in events:
            return False
        self.failed_at.append(clock.now())
        self.is_fixed = self.event in (GROUPED_OUTAGE, GROUPED_RETRY, HUNG)
        return True

    def deserialize(self, data):
        if not self._fails(int(data), DESERIALIZER_EVENTS):
            return int(data)
        if self.event == UNDECODABLE:
            raise ValueError("invalid")
        raise ExceptionGroup("lookups", [ValueError(), ConnectionError(), kiel.Retry(after_ms=RETRY_SECONDS * 1000)])

    async def handle(self, record):
        if not self._fails(record.value, HANDLER_EVENTS):
            self.handled[record.value] = clock.now()
        elif self.event == HUNG:
            await asyncio.Event().wait()
        elif self.event == GROUPED_RETRY:
            raise ExceptionGroup("calls", [kiel.Retry(after_ms=RETRY_SECONDS * 1000)])
        else:
            raise (
                kiel.Reject("invalid") if self.event == REJECTED else ExceptionGroup("calls", [kiel.Reject("invalid")])
            )

    async def report(self, record, error):
        self.reported.append(record.value)


async def batches(consumer, service, on_failure):
    while True:
        is_share = isinstance(consumer, kiel.ShareConsumer)
        for record in await (consumer.consume_records() if is_share else consumer.consume_records(TOPIC)):
            await service.handle(record)


async def values(consumer, service, on_failure):
    while True:
        for value in await consumer.consume(TOPIC):
            service.handled[value] = clock.now()


async def iterator(consumer, service, on_failure):
    async for record in consumer.records(TOPIC):
        await service.handle(record)


async def loop(consumer, service, on_failure):
    async def handle(value):
        await service.handle(kiel.Record(value=value))

    await kiel.consume_until_closed(consumer, TOPIC, handle, handler_timeout_ms=1000, on_failure=on_failure)


async def process(consumer, service, on_failure):
    await consumer.process(service.handle, handler_timeout_ms=1000, backoff_ms=20, on_failure=on_failure)


async def managed(cluster, deserializer, **options):
    return await member_of(cluster, GROUP, [TOPIC], deserializer=deserializer, **options)


async def single(cluster, deserializer, **options):
    return await consumer_of(cluster, deserializer=deserializer, auto_offset_reset="earliest", **options)


async def subclass(cluster, deserializer, **options):
    consumer = await connected(OwnOffsetsConsumer(cluster.brokers, GROUP, deserializer=deserializer, **options))
    consumer.assigned = {TOPIC: [0]}
    return consumer


async def share(cluster, deserializer, **options):
    return await connected(await share_member(cluster, deserializer, **options))


OWN_LOOPS = [(managed, batches), (managed, iterator), (single, values), (subclass, values), (share, batches)]
ENGINES = [(managed, loop), (single, loop), (subclass, loop), (managed, process), (share, process)]
CASES = [(event, *way) for event in DESERIALIZER_EVENTS for way in OWN_LOOPS + ENGINES]
CASES += [(event, *way) for event in HANDLER_EVENTS for way in ENGINES]


@pytest.mark.parametrize("action", ["hold", "dead-letter", "skip", "raise", "callback"])
@pytest.mark.parametrize("event, create, consume", CASES)
@async_test
async def test_failure_has_one_outcome(kiel_cluster, logbook, event, create, consume, action):
    kiel_cluster.create_topic(TOPIC, 1)
    kiel_cluster.create_topic(DLQ, 1)
    service = Service(event)
    value = service.report if action == "callback" else action
    # The other setting must have no effect.
    on_error, on_failure = (value, "skip") if event in DESERIALIZER_EVENTS else ("skip", value)
    consumer = await create(kiel_cluster, service.deserialize, on_error=on_error)
    kiel_cluster.produce_many(TOPIC, [0, BAD, 2], key=lambda _: b"key")

    async def run():
        if (event, action) == (GROUPED_OUTAGE, "raise") and (create, consume) in OWN_LOOPS:
            # The call may report the outage, but it keeps the record.
            with contextlib.suppress(kiel.DeserializationError):
                await consume(consumer, service, on_failure)
        await consume(consumer, service, on_failure)

    running = asyncio.ensure_future(run())
    outcome = "hold" if action == "dead-letter" and create is single else action
    if event in (GROUPED_OUTAGE, GROUPED_RETRY, HUNG):
        outcome = "retry"

    if outcome == "raise":
        with pytest.raises((kiel.DeserializationError, kiel.Reject, ExceptionGroup)):
            await running
        assert BAD not in service.handled
    else:
        if outcome == "hold":
            await until(lambda: len(service.failed_at) >= 3 or running.done())
            # A share group has no order.
            assert set(service.handled) == ({0, 2} if create is share else {0})
            service.is_fixed = True
        expected = {0, BAD, 2} if outcome in ("hold", "retry") else {0, 2}
        await until(lambda: set(service.handled) >= expected or running.done())
        await until(lambda: outcome != "dead-letter" or kiel_cluster.values(DLQ))
        await until(lambda: outcome != "callback" or service.reported)
        assert set(service.handled) == expected
        if event in (GROUPED_OUTAGE, GROUPED_RETRY):
            assert service.handled[BAD] - service.failed_at[0] >= RETRY_SECONDS

    await consumer.close()
    with contextlib.suppress(kiel.KielError, ExceptionGroup):
        await running
    assert kiel_cluster.values(DLQ) == ([BAD] if outcome == "dead-letter" else [])
    assert service.reported == ([b"1"] if outcome == "callback" else [])
    if outcome == "raise" and (create, consume) in ((managed, loop), (managed, process)):
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            assert (await admin.committed(GROUP)).get(TOPIC, {}).get(0, 0) <= BAD
    if outcome == "hold" and action == "dead-letter":
        logbook.expect("to a callback")
    for text in "orders[0]", "process() stopped", "loop of topic orders":
        logbook.allow(text)
