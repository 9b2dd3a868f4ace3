"""The manual's recipes keep their delivery guarantees through rebalances and crashes, with every group protocol."""

import asyncio
import contextlib
import itertools
import sqlite3

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from tests.docs.recipe_trial import (
    AFTER_COMMIT,
    BEFORE_COMMIT,
    HANDLER,
    PROTOCOLS,
    RecipeTrial,
    is_in_failed_member,
    recipe,
)
from tests.support import virtual_time

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

ALL_FAILURE_POINTS = HANDLER, BEFORE_COMMIT, AFTER_COMMIT


@pytest.fixture(params=[pytest.param(each, marks=() if each == "eager" else pytest.mark.release) for each in PROTOCOLS])
def trial(request, monkeypatch, logbook):
    """Return a function that runs a RecipeTrial until ``total(cluster)`` is the sum of the amounts, and rechecks it."""
    logbook.addFilter(lambda record: not is_in_failed_member())

    def run(group, topic, program, total, points=(HANDLER, BEFORE_COMMIT), may_raise=(), **options):
        async def main():
            with EmbeddedCluster(threaded=False) as cluster:
                for name in {"sums", "euros", "events"} - {topic}:
                    cluster.create_topic(name)
                trial = RecipeTrial(cluster, monkeypatch, request.param, group, topic, program, **options)
                await trial.run(points, lambda: total(cluster) >= sum(trial.sent), may_raise)
                assert total(cluster) == sum(trial.sent)

        with virtual_time.installed():
            asyncio.run(main())
        # A killed member's transaction blocks the group's offsets until it times out.
        logbook.allow("UNSTABLE_OFFSET_COMMIT")

    return run


def order(amount):
    return {"total": amount}


async def until_stopped(member, coroutine):
    """Run a recipe that loops forever, and cancel it at shutdown."""
    tasks = [asyncio.ensure_future(coroutine), asyncio.ensure_future(member.stopping.wait())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await tasks[0]


def test_offsets_in_a_database_store_each_record_exactly_once(trial, logbook):
    logbook.addFilter(lambda record: "skips 0 retained records" not in record.getMessage())

    async def program(member):
        async def to_thread(_execute, sql, *values):
            if sql == names["INSERT"]:
                await member.wait_for_io()
            row = database.execute(sql, values).fetchone()
            if sql == names["NEXT_OFFSET"]:
                await asyncio.sleep(0.05)  # the offset may be stale on arrival
            return row

        async def run_until_stopped(consumer, saving):
            await until_stopped(member, asyncio.shield(saving))
            await kiel.shut_down(consumer, saving)

        # The members share a process, so they can use neither signals nor a thread, which a crash would not end.
        code = recipe("docs/recipes.rst", "# sales.py").replace("asyncio.to_thread", "to_thread")
        code = code.replace("kiel.run_until_stopped", "run_until_stopped")
        names = await member.run_block(
            code, __name__="recipe", to_thread=to_thread, run_until_stopped=run_until_stopped
        )
        await names["main"](names["BROKERS"])

    def total(cluster):
        return database.execute("SELECT coalesce(sum(cents), 0) FROM sales").fetchone()[0]

    with contextlib.closing(sqlite3.connect(":memory:", autocommit=True)) as database:
        trial("sales", "orders", program, total, value=lambda amount: {"cents": amount})


@pytest.mark.parametrize(
    "page, text",
    [("docs/groups.rst", "while serving"), ("docs/offsets.rst", "commit_offsets()")],
    ids=["auto commit", "manual commits"],
)
def test_consume_loop_loses_no_records_on_crash_or_rebalance(trial, page, text):
    handled = set()

    async def program(member):
        def handle(amount):
            member.work()
            handled.add(amount)

        await member.run_block(recipe(page, text), handle=handle)

    trial("billing", "orders", program, lambda _: sum(handled))


def test_give_back_loses_no_records_on_crash_or_rebalance(trial):
    handled = set()
    calls = itertools.count(1)

    async def program(member):
        async def handle(amount):
            await member.wait_for_io()
            if next(calls) % 29 == 0:
                raise OSError("the database is unavailable")
            handled.add(amount)

        consumer = kiel.ManagedConsumer(member.trial.cluster.brokers, "billing", ["events"])
        await consumer.connect()
        await member.run_block(recipe("docs/consuming.rst", "give_back"), consumer=consumer, handle=handle)

    trial("billing", "events", program, lambda _: sum(handled), points=[HANDLER])


def test_cancelled_child_tasks_lose_no_records_on_crash_or_rebalance(trial, logbook):
    handled = set()
    calls = itertools.count(1)

    async def program(member):
        async def store(amounts):
            if amounts:
                await member.wait_for_io()
                if next(calls) % 7 == 0:
                    parent.cancel()
                    await asyncio.sleep(1)
                handled.update(amounts)

        member.trial.cluster.produce_many("events", [0])
        topics = ["orders", "events"]
        consumer = kiel.ManagedConsumer(member.trial.cluster.brokers, "billing", topics, max_wait_time=100)
        await consumer.connect()

        async def store_next(topic):
            await store(await consumer.consume(topic))

        async def store_both():
            await asyncio.gather(store_next("orders"), store_next("events"))

        while member:
            parent = asyncio.ensure_future(store_both())
            try:
                await asyncio.wait([parent])
            finally:
                parent.cancel()
            if not parent.cancelled():
                parent.result()

    trial("billing", "orders", program, lambda _: sum(handled), points=[HANDLER])
    logbook.allow("the task that received it was cancelled")


def test_process_loses_no_records_on_crash_or_rebalance(trial):
    handled = set()

    async def program(member):
        async def charge(order):
            await member.wait_for_io()
            handled.add(order["total"])

        await member.run_block(
            recipe("docs/processing.rst", "charge(record"), charge=charge, serve=member.stopping.wait
        )

    trial("billing", "orders", program, lambda _: sum(handled), value=order)


def test_batch_handler_loses_no_records_on_crash_or_rebalance(trial):
    handled = set()

    async def program(member):
        class Database:
            async def insert_many(self, amounts):
                await member.wait_for_io()
                handled.update(amounts)

        consumer = kiel.ManagedConsumer(member.trial.cluster.brokers, "billing", ["orders"])
        code = recipe("docs/processing.rst", "batch_size=500")
        await until_stopped(member, member.run_block(code, consumer=consumer, database=Database()))

    trial("billing", "orders", program, lambda _: sum(handled), points=[HANDLER])


def sum_of(topic):
    return lambda cluster: sum(cluster.values(topic))


def sum_with_failure_point(member):
    """Return a ``sum`` for recipes that call no other function of the application."""

    def add(numbers):
        member.work()
        return sum(numbers)

    return add


def test_consume_transform_produce_is_exactly_once(trial):
    async def program(member):
        producer = kiel.Producer(member.trial.cluster.brokers, transactional_id=member.name)
        await producer.connect()
        code = recipe("docs/transactions.rst", '"sums", ["numbers"]')
        await member.run_block(code, producer=producer, sum=sum_with_failure_point(member))

    trial("sums", "numbers", program, sum_of("sums"), ALL_FAILURE_POINTS, may_raise=kiel.FencedError)


def test_transactional_process_is_exactly_once(trial, logbook):
    async def program(member):
        async def exchange(amount):
            await member.wait_for_io()
            return amount

        consumer = kiel.ManagedConsumer(member.trial.cluster.brokers, "converters", ["dollars"])
        code = recipe("docs/transactions.rst", "async def convert").replace("converter-1", member.name)
        await until_stopped(member, member.run_block(code, consumer=consumer, exchange=exchange))

    trial("converters", "dollars", program, sum_of("euros"), ALL_FAILURE_POINTS, may_raise=kiel.FencedError)
    # A cooperative member keeps committing during a rebalance, so a commit can cross a change of generation.
    logbook.allow("the group generation is stale")


def test_one_producer_per_partition_is_exactly_once(trial):
    async def program(member):
        # As before Kafka 2.5, the broker does not learn the member's generation, so only the transactional id fences.
        member.trial.cluster.set_api_versions("txn_offset_commit", 0, 2)
        names = await member.run_block(
            recipe("docs/transactions.rst", "async def add_up"), sum=sum_with_failure_point(member)
        )
        consumer = kiel.ManagedConsumer(
            names["BROKERS"],
            "sums",
            ["numbers"],
            autocommit=False,
            auto_offset_reset="earliest",
            pre_rebalance_callback=names["before"],
            post_rebalance_callback=names["after"],
        )
        await consumer.connect()
        while member:
            await names["add_up"](consumer, await consumer.consume_records("numbers"))

    trial("sums", "numbers", program, sum_of("sums"), ALL_FAILURE_POINTS, may_raise=kiel.KielError)
