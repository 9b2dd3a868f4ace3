"""A handler can stop its consumer, and an error that never ends stops process() or fails a probe."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from tornado import gen

import kiel
from kiel.protocol import errors
from kiel.runtime import clock
from kiel.testing.state.errors import InjectedError
from kiel.web import health
from tests.support.processing_helpers import CONSUMER_DEFAULTS, SHORT_BACKOFF, member, total_committed
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until

DENIED = errors.named("TOPIC_AUTHORIZATION_FAILED").code
READS = "fetch", "offset_commit", "txn_offset_commit"


async def produce(brokers, count):
    async with kiel.Producer(brokers) as producer:
        await asyncio.gather(*[producer.produce("orders", value, partition=0) for value in range(count)])


def status(consumer):
    return consumer.health()["processing"]


@pytest.mark.embedded
@pytest.mark.parametrize("caller", ["coroutine", "wait_for", "tornado", "thread", "transaction", "on_failure"])
def test_handler_closes_its_consumer_and_its_record_is_committed(orders, logbook, caller):
    handled = []

    async def scenario(pool):
        await produce(orders, 20)
        consumer = member(orders)
        loop = asyncio.get_running_loop()

        def is_last(record):
            handled.append(record.value)
            return record.value == 9

        async def close(*_):
            await (asyncio.wait_for(consumer.close(), 60) if caller == "wait_for" else consumer.close())
            await asyncio.sleep(0.05)

        async def native(record):
            if is_last(record):
                await close()

        @gen.coroutine
        def tornado(record):
            yield gen.sleep(0.001)
            if is_last(record):
                yield consumer.close()

        def thread(record):
            if is_last(record):
                asyncio.run_coroutine_threadsafe(close(), loop).result(60)

        handler, options = {
            "tornado": (tornado, {}),
            "thread": (thread, {"executor": pool}),
            "transaction": (native, {"transactional_id": "billing"}),
            "on_failure": (lambda record: 1 / (not is_last(record)) and None, {"on_failure": close, "max_attempts": 1}),
        }.get(caller, (native, {}))
        await consumer.process(handler, ordering="partition", **options)
        await consumer.close()
        assert await total_committed(orders) == 10

    with ThreadPoolExecutor(1) as pool:
        asyncio.run(scenario(pool))
    assert handled == list(range(10))


@pytest.mark.embedded
def test_task_that_a_handler_starts_waits_for_the_whole_close(orders):
    steps = []

    async def scenario():
        await produce(orders, 1)
        consumer = member(orders)
        tasks = []

        async def shut_down():
            await consumer.close()
            steps.append("closed")

        async def handle(record):
            tasks.append(asyncio.ensure_future(shut_down()))
            await asyncio.sleep(0.5)
            steps.append("handled")

        await consumer.process(handle)
        await tasks[0]

    asyncio.run(scenario())
    assert steps == ["handled", "closed"]


@pytest.mark.embedded
def test_missing_offset_ends_process(orders, logbook):
    async def scenario():
        await produce(orders, 3)
        async with member(orders, auto_offset_reset="none") as consumer:
            with pytest.raises(kiel.NoOffsetsError, match="no committed offset"):
                await consumer.process(print)

    asyncio.run(scenario())
    logbook.expect("process() stopped with an error")


def scripted(*topics):
    cluster = ScriptedCluster()
    for topic in topics:
        cluster.topics[topic] = {0: 1}
        cluster.put_messages(topic, 0, [b"1", b"2"])
    return cluster


def inject(cluster, apis, code, topics):
    """Fail these topics in every request of `apis`. A code of 0 ends that."""
    broker = cluster.brokers[0]
    for api in apis:
        broker.on(api, (lambda call: broker.usual(call, InjectedError(code, topics))) if code else None)


@pytest.mark.parametrize(
    "api, name, step",
    [
        ("fetch", "CORRUPT_MESSAGE", "consuming for topic orders"),
        ("offset_commit", "INVALID_COMMIT_OFFSET_SIZE", "offset commit"),
        (None, None, "failure handling (dead-letter topic, retry topic or on_failure) for topic orders"),
    ],
)
def test_error_that_keeps_recurring_fails_readiness_until_it_ends(logbook, api, name, step):
    is_broken = True

    def on_failure(record, error):
        if is_broken:
            raise OSError("the disk is full")

    async def scenario():
        nonlocal is_broken
        with scripted("orders") as cluster:
            if api:
                inject(cluster, [api], errors.named(name).code, {"orders"})
            consumer = member(cluster.addresses)
            handler = (lambda record: None) if api else (lambda record: 1 / 0)
            processing = consumer.process(handler, max_attempts=1, on_failure=on_failure, **SHORT_BACKOFF)

            def problems():
                return [each for each in health.problems(consumer, stuck_ms=2000) if "failing" in each.text]

            await until(problems, interval=0.25)
            (problem,) = problems()
            assert problem.text.startswith(step + " has been failing for ") and not problem.is_fatal
            assert (name or "the disk is full") in status(consumer)["errors"][0]["error"]
            is_broken = False
            inject(cluster, [api] if api else [], 0, ())
            await until(lambda: not status(consumer)["errors"], interval=0.25)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert len(logbook.expect("failed; retrying")) == 1


@pytest.mark.parametrize("reset", ["earliest", "latest"])
@pytest.mark.parametrize("transactional_id", [None, "billing"])
def test_unreadable_match_of_a_pattern_leaves_the_other_topics_running(logbook, transactional_id, reset):
    handled = []

    async def scenario():
        with scripted("orders.eu", "orders.secret") as cluster:
            inject(cluster, READS, DENIED, {"orders.secret"})
            settings = dict(CONSUMER_DEFAULTS, auto_offset_reset=reset)
            consumer = kiel.ManagedConsumer(cluster.addresses, "billing", re.compile(r"orders\."), **settings)
            processing = consumer.process(handled.append, on_failure="skip", transactional_id=transactional_id)
            offsets = cluster.group("billing").offsets
            await until(lambda: status(consumer)["unreadable"] and ("orders.eu", 0) in offsets)
            for end in range(3, 13):
                started_at = clock.now()
                cluster.put_messages("orders.eu", 0, [b"3"])
                await until(lambda end=end: offsets["orders.eu", 0][0] == end)
                assert clock.now() - started_at < 0.9
                await asyncio.sleep(1)
            assert list(status(consumer)["unreadable"]) == ["orders.secret"]
            assert "TOPIC_AUTHORIZATION_FAILED" in status(consumer)["unreadable"]["orders.secret"]
            assert health.problems(consumer, stuck_ms=3000) == []
            inject(cluster, READS, 0, ())
            cluster.put_messages("orders.secret", 0, [b"3"])
            await until(lambda: offsets.get(("orders.secret", 0), [0])[0] == 3)
            assert status(consumer)["unreadable"] == {}
            await consumer.close()
            await processing

    asyncio.run(scenario())
    assert len(logbook.expect("cannot read topic orders.secret")) == 1
    logbook.allow("offset commit failed")


def test_committed_retry_topic_does_not_make_an_unreadable_match_fatal(logbook):
    retry_topic = "retry.billing.orders.secret.1s"

    async def scenario():
        with scripted("orders.secret") as cluster:
            offsets = cluster.group("billing").offsets
            inject(cluster, ["fetch"], DENIED, {"orders.secret"})
            consumer = kiel.ManagedConsumer(cluster.addresses, "billing", re.compile(r"orders\."), **CONSUMER_DEFAULTS)
            processing = consumer.process(print, on_failure="skip", transactional_id="billing", retry_later_ms=1000)
            await until(lambda: processing.done() or (status(consumer)["unreadable"] and (retry_topic, 0) in offsets))
            await asyncio.sleep(3)
            assert not processing.done() and list(status(consumer)["unreadable"]) == ["orders.secret"]
            await consumer.close()
            await processing

    asyncio.run(scenario())
    logbook.expect("cannot read topic orders.secret")


def test_close_commits_a_match_that_has_just_become_readable(logbook):
    handled = []

    async def scenario():
        with scripted("orders.secret") as cluster:
            inject(cluster, READS, DENIED, {"orders.secret"})
            consumer = kiel.ManagedConsumer(cluster.addresses, "billing", re.compile(r"orders\."), **CONSUMER_DEFAULTS)
            processing = consumer.process(handled.append, on_failure="skip")
            await until(lambda: status(consumer)["unreadable"])
            inject(cluster, READS, 0, ())
            await until(lambda: len(handled) == 2)
            await consumer.close()
            await processing
            assert cluster.group("billing").offsets["orders.secret", 0][0] == 2

    asyncio.run(scenario())
    logbook.expect("cannot read topic orders.secret")
    logbook.allow("offset commit failed")


def test_one_recovered_record_does_not_reset_the_age_of_another_records_error(logbook):
    calls = []
    repaired = []

    def handler(record):
        raise kiel.Reject("invalid")

    def on_failure(record, error):
        calls.append(record.offset)
        if not repaired and (record.offset == 0 or calls.count(1) < 3):
            raise OSError("the disk is full")

    async def scenario():
        with scripted("orders") as cluster:
            consumer = kiel.ManagedConsumer(cluster.addresses, "billing", ["orders"], **CONSUMER_DEFAULTS)
            processing = consumer.process(handler, on_failure=on_failure, ordering="unordered")
            await until(lambda: calls.count(0) == 1)
            started_at = clock.now()
            await until(lambda: calls.count(1) == 3)
            recovered_at, count = clock.now(), calls.count(0)
            await until(lambda: calls.count(0) > count + 1, interval=0.25)
            assert status(consumer)["errors"][0]["seconds"] >= recovered_at - started_at > 0
            repaired.append(True)
            await until(lambda: not status(consumer)["errors"], interval=0.25)
            await consumer.close()
            await processing

    asyncio.run(scenario())
    logbook.expect("the disk is full")


def test_unreadable_listed_topic_ends_process(logbook):
    async def scenario():
        with scripted("orders") as cluster:
            inject(cluster, ["fetch"], DENIED, {"orders"})
            async with member(cluster.addresses) as consumer:
                with pytest.raises(kiel.AuthorizationError):
                    await consumer.process(print, on_failure="skip")

    asyncio.run(scenario())
    logbook.expect("process() stopped with an error")


@pytest.mark.embedded
@pytest.mark.parametrize(
    "options", [{"concurrency": 1}, {"max_records_per_second": 0.01}, {"batch_size": 50, "batch_wait_ms": 600000}]
)
def test_records_within_the_limits_of_process_pass_both_probes(orders, options):
    async def scenario():
        async with kiel.Producer(orders) as producer:
            await asyncio.gather(*[producer.produce("orders", value, partition=value % 2) for value in range(4)])
        consumer = member(orders)
        release = asyncio.Event()
        processing = consumer.process(lambda record: release.wait(), handler_timeout_ms=3600000, **options)
        await until(lambda: status(consumer)["running"] + status(consumer)["waiting"] == 4)
        await asyncio.sleep(1)
        for _ in range(5):
            assert health.problems(consumer, stuck_ms=1000) == []
            await asyncio.sleep(1)
        release.set()
        await consumer.close()
        await processing

    asyncio.run(scenario())


@pytest.mark.embedded
def test_stalled_deserializer_still_fails_liveness(orders, logbook):
    async def scenario():
        await produce(orders, 1)
        consumer = member(orders, deserializer=lambda value: asyncio.Event().wait())
        processing = consumer.process(print, handler_timeout_ms=3600000)
        await until(lambda: any(each.is_fatal for each in health.problems(consumer, stuck_ms=1000)))
        await consumer.close()
        await processing

    asyncio.run(scenario())


@pytest.mark.embedded
def test_tornado_handler_near_its_timeout_can_wait_for_shut_down(orders):
    handled = []

    async def scenario():
        await produce(orders, 1)
        consumer = member(orders)

        @gen.coroutine
        def handle(record):
            yield gen.sleep(9.8)
            yield kiel.shut_down(consumer)
            handled.append(record.value)

        await consumer.process(handle, handler_timeout_ms=10000)
        await consumer.close()
        assert await total_committed(orders) == 1

    asyncio.run(scenario())
    assert handled == [0]
