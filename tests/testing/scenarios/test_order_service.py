"""A small service and its ordinary tests. The clients keep their default timeouts."""

import contextlib
import operator

import pytest

import kiel
from tests.support.admin_waits import until_response
from tests.support.waiting import until
from tests.testing.scenarios.support import asynchronous

pytestmark = pytest.mark.slow


class OrderService:
    """Turns each order into one invoice. Declined cards are retried later, and invalid orders are dead-lettered."""

    def __init__(self, cluster):
        self.brokers = cluster.brokers
        self.orders, self.invoices, self.group = map(cluster.unique_name, ("orders", "invoices", "billing"))
        self.retries = f"retry.{self.group}.{self.orders}.100ms"
        self.dead_letters = f"dlq.{self.group}.{self.orders}"
        self.declined = set()

    async def install(self):
        topics = [self.orders, self.invoices]
        async with kiel.Admin(self.brokers) as admin:
            await admin.create_topics(topics, partitions=2, configs={"retention.ms": 3600000})
            await until_response(lambda: admin.list_offsets(topics), bool, retry_on=kiel.UnknownTopicError)

    async def place(self, orders):
        """Produce the orders atomically."""
        async with kiel.Producer(self.brokers, transactional_id=self.orders) as producer:
            async with producer.transaction() as transaction:
                for order in orders:
                    await transaction.produce(self.orders, order, key=order["id"])

    def bill(self, record):
        order = record.value
        if order["total"] < 0:
            raise kiel.Reject("negative total")
        if order["id"] in self.declined:
            self.declined.remove(order["id"])
            raise ConnectionError("card declined")
        return kiel.Message(self.invoices, order["id"])

    @contextlib.asynccontextmanager
    async def worker(self, name="a"):
        consumer = kiel.ManagedConsumer(self.brokers, self.group, [self.orders], auto_offset_reset="earliest")
        processing = consumer.process(self.bill, max_attempts=1, retry_later_ms=100, transactional_id=self.group + name)
        try:
            yield consumer
        finally:
            await consumer.close()
            await processing

    async def lag(self):
        async with kiel.Admin(self.brokers) as admin:
            return sum(each.lag for each in (await admin.lag(self.group))[self.orders].values())


def orders(ids, **fields):
    return [{"id": number, "total": 10, **fields} for number in ids]


async def assert_invoiced(cluster, service, ids):
    await cluster.caught_up(service.group, [service.orders, service.retries], timeout_ms=90000)
    assert sorted(cluster.values(service.invoices)) == list(ids)


@asynchronous
async def test_service_skips_aborted_retries_declined_and_dead_letters_invalid_orders(cluster, logbook):
    service = OrderService(cluster)
    await service.install()
    service.declined.add(2)
    with contextlib.suppress(KeyError):
        await service.place(orders([0]) + [{}])
    await service.place(orders([1, 2]) + orders([3], total=-1))
    async with service.worker():
        await assert_invoiced(cluster, service, [1, 2])
        (dead,) = cluster.records(service.dead_letters)
    assert dead.value["id"] == 3 and b"negative total" in dict(dead.headers)["__dlq.errors.message"]
    assert cluster.values(service.retries) == orders([2])
    logbook.expect("card declined")
    logbook.expect("negative total")


@asynchronous
async def test_restarted_worker_processes_the_backlog_exactly_once(cluster):
    service = OrderService(cluster)
    await service.install()
    cluster.produce_many(service.orders, orders(range(10)), key=operator.itemgetter("id"))
    async with service.worker():
        await assert_invoiced(cluster, service, range(10))
    assert await service.lag() == 0
    cluster.produce_many(service.orders, orders(range(10, 30), note="x" * 300000))
    assert await service.lag() == 20
    async with service.worker():
        await assert_invoiced(cluster, service, range(30))
    assert await service.lag() == 0


@asynchronous
async def test_two_workers_split_partitions_and_invoice_each_order_once(cluster):
    service = OrderService(cluster)
    await service.install()
    async with service.worker("a") as first, service.worker("b") as second:
        await until(lambda: [len(each.allocation.get(service.orders, ())) for each in (first, second)] == [1, 1], 100)
        await service.place(orders(range(10)))
        await assert_invoiced(cluster, service, range(10))
