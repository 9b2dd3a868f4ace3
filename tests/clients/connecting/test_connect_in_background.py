"""connect_in_background for every kind of client: start-up, cancellation, process() and the probes."""

import asyncio
import re

import pytest
from tornado import gen, httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

import kiel
from kiel.exc import AuthenticationError, BufferFullError, ClosedError, DeadlineError, ProduceError, UsageError
from kiel.runtime import clock
from kiel.sasl import Plain
from kiel.web import TopicStream, TopicStreamHandler, check_health
from tests.clients.connecting import background_connection
from tests.clients.connecting.background_connection import CONSUMERS, UNREACHABLE, next_batch
from tests.support.accounts import Accounts
from tests.support.clients import grouped_consumer_of
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.scripted import ScriptedCluster
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure, until

cluster = background_connection.cluster


@gen.coroutine
def started(kind, brokers, **options):
    client = create(kind, brokers, **options)
    assert client.connect().done()
    yield client.connect()
    raise gen.Return(client)


@on_loop()
def test_records_wait_for_first_connection_and_keep_their_order(cluster, logbook):
    producer = yield started("producer", cluster.brokers)
    sent = [producer.produce("t", number) for number in range(3)]
    many = producer.produce_many("t", [3, 4])
    created = producer.produce("new", "auto-created")
    yield gen.sleep(1)
    assert not any(each.done() for each in sent + [many, created])
    cluster.broker_up()
    yield sent + [many, created]
    assert cluster.values("t") == ["old", 0, 1, 2, 3, 4]
    assert cluster.values("new") == ["auto-created"]
    yield producer.close()
    assert len(logbook.expect(UNREACHABLE)) == 1


@on_loop()
def test_producer_applies_backpressure_and_delivery_timeout(cluster, logbook):
    producer = yield started("producer", cluster.brokers, buffer_bytes=2048, delivery_timeout_ms=500)
    sent = []
    with pytest.raises(BufferFullError):
        for _ in range(100):
            sent.append(producer.try_produce("t", "x" * 100))
    assert sent
    for each in sent:
        error = yield failure(each)
        assert isinstance(error, ProduceError) and UNREACHABLE in str(error)
    yield producer.close()
    logbook.expect("not acknowledged")


@on_loop()
def test_close_delivers_records_if_kafka_starts_in_time(cluster):
    producer = yield started("producer", cluster.brokers)
    sent = producer.produce("t", "last")
    closing = producer.close()
    yield gen.sleep(0.3)
    cluster.broker_up()
    yield [closing, sent]
    assert cluster.values("t") == ["old", "last"]


@on_loop()
def test_close_fails_records_after_its_timeout(cluster, logbook):
    producer = yield started("producer", cluster.brokers)
    sent = producer.produce("t", "lost")
    assert isinstance((yield failure(producer.close(timeout_ms=200))), DeadlineError)
    assert isinstance((yield failure(sent)), ProduceError)
    logbook.expect("not acknowledged")


@pytest.mark.parametrize("kind", CONSUMERS)
@on_loop()
def test_consumer_returns_empty_batches_until_kafka_starts(cluster, kind):
    consumer = yield started(kind, cluster.brokers)
    start = consumer.BEGINNING if kind == "single" else None
    assert (yield consumer.consume("t", start=start)) == []
    assert UNREACHABLE in consumer.health()["connection_error"]
    assert (consumer.lag("t"), consumer.allocation["t"], consumer.metrics()["consumed"]) == ({}, [], {})
    consumer.give_back()
    cluster.broker_up()
    assert (yield next_batch(consumer)) == ["old"]
    assert "connection_error" not in consumer.health()
    yield consumer.close()


@pytest.mark.parametrize("kind", CONSUMERS)
@on_loop()
def test_pending_calls_continue_after_first_connection(cluster, kind):
    consumer = yield started(kind, cluster.brokers, max_wait_time=20000, auto_offset_reset="latest")
    call = consumer.consume("t")
    with pytest.raises(UsageError, match="already in progress"):
        consumer.consume("t")
    waits = [consumer.wait_until_ready(), consumer.wait_until_ready()]
    yield gen.sleep(1)
    assert not any(each.done() for each in waits)
    cluster.broker_up()
    yield waits
    cluster.produce("t", "new")
    assert (yield call) == ["new"]
    yield consumer.close()


@pytest.mark.parametrize("topics", [["t"], re.compile("t$")], ids=["list", "pattern"])
@pytest.mark.parametrize("kind", CONSUMERS)
@on_loop()
def test_last_subscription_before_first_connection_applies(cluster, kind, topics):
    cluster.create_topic("dropped")
    cluster.produce("dropped", "unwanted")
    consumer = yield started(kind, cluster.brokers)
    options = {"start": consumer.BEGINNING} if kind == "single" else {}
    yield consumer.subscribe(["dropped"], **options)
    assert (yield consumer.consume_records()) == []
    yield consumer.unsubscribe()
    yield consumer.subscribe(topics, **options)
    cluster.broker_up()
    yield consumer.wait_until_ready()
    assert consumer.health()["assigned"] == {"t": [0]}
    assert (yield next_batch(consumer, None)) == ["old"]
    assert "dropped" not in consumer.cluster.topics
    yield consumer.close()


@on_loop()
def test_group_calls_before_first_connection(cluster):
    consumer = yield started("classic", cluster.brokers, autocommit=False, api_timeout_ms=3000)
    yield consumer.commit_offsets()
    assert isinstance((yield failure(consumer.commit_offsets({"t": {0: 1}}))), UsageError)
    with pytest.raises(UsageError, match="not subscribed"):
        consumer.consume("other")
    error = yield failure(consumer.committed("t"))
    assert isinstance(error, DeadlineError) and UNREACHABLE in str(error)
    consumer.pause("t")
    calls = [consumer.committed("t"), consumer.determine_coordinator(), consumer.determine_offsets("t")]
    cluster.broker_up()
    assert (yield calls) == [{0: None}, 1, None]
    assert consumer.paused("t") == [0]
    yield consumer.close()


@on_loop()
def test_check_topic_override_runs_once_connected(cluster):
    seen = []

    class Checking(kiel.SingleConsumer):
        def check_topic(self, topic):
            seen.append(topic in self.cluster.topics)

    consumer = Checking(cluster.brokers, connect_in_background=True, max_wait_time=20000)
    yield consumer.connect()
    call = consumer.consume("t", start=consumer.BEGINNING)
    yield gen.sleep(0.3)
    cluster.broker_up()
    assert (yield call) == ["old"]
    assert seen == [True]
    yield consumer.close()


@on_loop()
def test_transaction_waits_for_producer_and_consumer(cluster):
    producer = yield started("transactional", cluster.brokers)
    consumer = yield started("classic", cluster.brokers, autocommit=False)
    beginning = producer.transaction(consumer).begin()
    yield gen.sleep(0.5)
    cluster.broker_up()
    transaction = yield beginning
    transaction.produce("out", (yield next_batch(consumer)))
    yield transaction.commit()
    assert cluster.values("out") == [["old"]]
    assert (yield consumer.committed("t")) == {0: 1}
    yield [producer.close(), consumer.close()]


@pytest.mark.parametrize("pause", [0, 0.5])
@pytest.mark.parametrize("kind", CONSUMERS + ("producer", "transactional"))
@on_loop()
def test_close_before_first_connection_ends_calls_and_attempts(cluster, kind, pause):
    client = yield started(kind, cluster.brokers, reconnect_backoff_ms=60000, reconnect_backoff_max_ms=60000)
    calls = [client.transaction().begin()] if kind == "transactional" else []
    if pause:
        yield gen.sleep(pause)
    if kind in CONSUMERS:
        calls = [client.consume("t"), client.wait_until_ready(), client.determine_offsets("t")]
    began = clock.now()
    yield client.close()
    for each in calls:
        assert isinstance((yield failure(each)), ClosedError)
    assert clock.now() - began < 20
    assert client.cluster.stopped
    assert isinstance((yield failure(client.connect())), ClosedError)


@pytest.mark.parametrize("kind", ["single", "classic", "producer", "transactional"])
@on_loop()
def test_rejected_credentials_fail_pending_calls_until_corrected(kind, logbook):
    with ScriptedCluster(1) as scripted:
        scripted.create_topic("t", [[1]])
        accounts = scripted.brokers[0].accounts = Accounts({"clerk": "another"})
        client = yield started(kind, scripted.addresses, sasl=Plain("clerk", PASSWORD))
        if kind == "producer":
            errors = [(yield failure(client.produce("t", 1))).cause]
            logbook.expect("not acknowledged")
        elif kind == "transactional":
            errors = [(yield failure(client.transaction().begin()))]
        else:
            errors = yield [failure(client.consume("t")), failure(client.wait_until_ready())]
            assert "sasl" in client.health()["connection_error"].lower()
        assert all(isinstance(each, AuthenticationError) for each in errors)
        yield until(lambda: len(accounts.logins) > 3)
        assert len(logbook.expect("cannot connect")) == 1
        accounts.passwords["clerk"] = PASSWORD
        yield until(lambda: client.cluster.brokers)
        if kind == "producer":
            yield client.produce("t", 1)
        elif kind != "transactional":
            yield until(lambda: "connection_error" not in client.health())
        yield client.close()
    logbook.allow(UNREACHABLE)


def test_setting_must_be_a_flag():
    with pytest.raises(kiel.ConfigurationError, match="connect_in_background"):
        kiel.Producer("localhost:9092", connect_in_background="yes")


class LateZooKeeper:
    """An address that refuses connections until ``start``."""

    def __init__(self, server):
        self._server = server
        (self._port,) = free_ports(1)
        self.address = "127.0.0.1:%d" % self._port

    def start(self):
        return Relay(self._server.port, self._port)


@pytest.mark.slow
@pytest.mark.real_time
@on_loop(timeout=60)
def test_grouped_consumer_starts_before_kafka_and_zookeeper(cluster, zookeeper, logbook):
    late = LateZooKeeper(zookeeper)
    consumer = grouped_consumer_of(cluster, late, "late", ["dropped"], connect_in_background=True, max_wait_time=50)
    yield consumer.connect()
    ready = consumer.wait_until_ready()
    assert (yield consumer.consume_records()) == []
    cluster.broker_up()
    yield until(lambda: any("cannot join yet" in line for line in logbook.lines()))
    yield consumer.unsubscribe()
    yield consumer.subscribe(["t"])
    assert not consumer.health()["is_member"]
    assert not ready.done()
    relay = late.start()
    yield ready
    assert (yield next_batch(consumer)) == ["old"]
    yield consumer.close()
    yield relay.close()
    assert "connection refused" in logbook.expect("cannot join yet")[0]


@pytest.mark.real_time
@pytest.mark.parametrize("has_kafka", [False, True])
@on_loop(timeout=60)
def test_grouped_consumer_closes_before_zookeeper_starts(cluster, refusing_address, logbook, has_kafka):
    consumer = kiel.GroupedConsumer(
        cluster.brokers, "never", refusing_address, topics=["t"], connect_in_background=True, max_wait_time=20000
    )
    if has_kafka:
        cluster.broker_up()
    yield consumer.connect()
    if has_kafka:
        yield until(lambda: any("cannot join yet" in line for line in logbook.lines()))
        logbook.expect("cannot join yet")
    calls = [failure(consumer.consume("t")), failure(consumer.wait_until_ready())]
    yield consumer.close()
    assert [type(each) for each in (yield calls)] == [ClosedError, ClosedError]


KINDS = "producer", "transactional", "single", "classic", "share", "admin", "table", "stream"


def create(kind, brokers, **options):
    if kind in ("producer", "transactional") + background_connection.CONSUMERS:
        return background_connection.create(kind, brokers, **options)
    options["connect_in_background"] = True
    if kind == "admin":
        return kiel.Admin(brokers, **options)
    options.setdefault("max_wait_time", 100)
    if kind == "share":
        return kiel.ShareConsumer(brokers, "workers", ["t"], **options)
    return (kiel.Table if kind == "table" else TopicStream)(brokers, "t", **options)


def problems(client):
    """Return the readiness problems. Liveness must pass."""
    assert check_health([client], "alive", stuck_ms=0, details=True)["problems"] == []
    return check_health([client], details=True)["problems"]


def pending_call(client):
    if isinstance(client, kiel.Admin):
        return asyncio.ensure_future(client.list_topics())
    return asyncio.ensure_future(client.catch_up() if isinstance(client, kiel.Table) else client.wait_until_ready())


async def ignore(record):
    pass


@pytest.fixture(autouse=True)
def keyless_record(logbook):
    yield
    logbook.allow("the Table skips")


@pytest.mark.parametrize("kind", KINDS)
def test_client_is_live_but_not_ready_until_kafka_starts(cluster, logbook, kind):
    async def scenario():
        async with create(kind, cluster.brokers) as client:
            await asyncio.gather(client.connect(), client.connect())
            await until(lambda: any("cannot connect: NoBrokersError" in each for each in problems(client)))
            await asyncio.sleep(3)
            assert problems(client)
            cluster.broker_up()
            if kind == "share":
                await client.wait_until_ready()
            await until(lambda: not check_health([client])["problems"])
        await asyncio.sleep(0)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(scenario())
    assert len(logbook.expect(UNREACHABLE)) == 1


@pytest.mark.parametrize("pause", [0, 0.5])
@pytest.mark.parametrize("kind", ["share", "admin", "table", "stream"])
def test_close_before_first_connection_leaves_no_task(cluster, kind, pause):
    async def scenario():
        async with create(kind, cluster.brokers) as client:
            calls = [] if kind == "stream" else [pending_call(client)]
            await asyncio.sleep(pause)
            calls += [client.consume()] if kind == "share" else []
        for each in calls:
            with pytest.raises(kiel.ClosedError):
                await each
        with pytest.raises(kiel.ClosedError):
            await client.connect()
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["classic", "share", "admin", "table", "stream"])
def test_rejected_credentials_fail_calls_and_readiness(logbook, kind):
    async def scenario():
        with ScriptedCluster(1) as scripted:
            scripted.brokers[0].accounts = Accounts({"clerk": "another"})
            async with create(kind, scripted.addresses, sasl=Plain("clerk", PASSWORD)) as client:
                if kind != "stream":
                    with pytest.raises(kiel.AuthenticationError):
                        await pending_call(client)
                if kind in ("classic", "share"):
                    with pytest.raises(kiel.AuthenticationError):
                        await client.consume("t")
                    assert client.health()["connection_error"]
                await until(lambda: any("AuthenticationError" in each for each in problems(client)))
                if kind in ("classic", "share"):
                    with pytest.raises(kiel.AuthenticationError):
                        await client.process(ignore)
                    logbook.expect("process() stopped")
                await asyncio.sleep(3)

    asyncio.run(scenario())
    assert len(logbook.expect("cannot connect")) == 1
    logbook.allow(UNREACHABLE)


@pytest.mark.parametrize("kind", ["single", "classic", "share"])
def test_cancelled_calls_do_not_stop_connecting(cluster, kind):
    async def scenario():
        async with create(kind, cluster.brokers, max_wait_time=20000) as consumer:
            for start in (lambda: consumer.consume("t")), consumer.wait_until_ready:
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(start(), 0.2)
            call = consumer.consume("t")
            cluster.broker_up()
            await consumer.wait_until_ready()
            cluster.produce("t", "new")
            assert (await call)[0] == ("new" if kind == "single" else "old")

    asyncio.run(scenario())


def test_cancelled_async_with_closes_the_client(cluster):
    async def scenario():
        producer = create("producer", cluster.brokers)
        producer.__aenter__().cancel()
        assert producer.closing
        await producer.close()

    asyncio.run(scenario())


def test_cancelled_begin_leaves_no_open_transaction(cluster):
    async def scenario():
        async with create("transactional", cluster.brokers) as producer:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(producer.transaction().begin(), 0.2)
            cluster.broker_up()
            async with producer.transaction() as transaction:
                transaction.produce("t", "new")

    asyncio.run(scenario())
    assert cluster.values("t") == ["old", "new"]


def test_iterator_waits_for_first_connection(cluster):
    async def scenario():
        async with create("single", cluster.brokers) as consumer:
            asyncio.get_running_loop().call_later(1, cluster.broker_up)
            return [each.value async for each in consumer.records("t", consumer.BEGINNING, until=consumer.END)]

    assert asyncio.run(scenario()) == ["old"]


@pytest.mark.parametrize("connects_first", [False, True])
@pytest.mark.parametrize(
    "kind, options", [("classic", {}), ("consumer", {"transactional_id": "tx"}), ("share", {})], ids=str
)
def test_process_waits_for_first_connection(cluster, logbook, kind, options, connects_first):
    handled = []

    async def scenario():
        consumer = create(kind, cluster.brokers)
        if connects_first:
            await consumer.connect()
        cancelled = consumer.process(ignore, **options)
        await asyncio.sleep(0.2)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        running = consumer.process(lambda record: handled.append(record.value), **options)
        await asyncio.sleep(1)
        await consumer.subscribe(["added"])
        await asyncio.sleep(1)
        assert problems(consumer) and not running.done()
        cluster.broker_up()
        await consumer.wait_until_ready()
        cluster.produce("added", "new")
        await until(lambda: handled)
        await consumer.close()
        await running

    cluster.create_topic("added")
    asyncio.run(scenario())
    assert handled == ["new"]
    assert len(logbook.expect(UNREACHABLE)) == 1


@pytest.mark.parametrize("kind", ["classic", "share"])
def test_close_ends_waiting_process(cluster, kind):
    async def scenario():
        consumer = create(kind, cluster.brokers)
        running = consumer.process(ignore)
        await asyncio.sleep(0.5)
        await consumer.close()
        await running
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(scenario())


def test_share_consumer_returns_empty_batches(cluster):
    async def scenario():
        async with create("share", cluster.brokers) as consumer:
            assert await consumer.consume() == []
            await consumer.commit()
            await consumer.unsubscribe()
            await consumer.subscribe(["t"])
            assert UNREACHABLE in consumer.health()["connection_error"]
            cluster.broker_up()
            await consumer.wait_until_ready()
            assert await background_connection.next_batch(consumer) == ["old"]

    asyncio.run(scenario())


def test_admin_calls_wait_up_to_api_timeout(cluster):
    async def scenario():
        async with create("admin", cluster.brokers, api_timeout_ms=3000) as admin:
            with pytest.raises(kiel.DeadlineError, match=UNREACHABLE):
                await admin.create_topics("new")
            calls = asyncio.gather(admin.create_topics("new"), admin.list_groups(), admin.describe_cluster())
            await asyncio.sleep(0.2)
            cluster.broker_up()
            await calls
            assert "new" in await admin.list_topics()

    asyncio.run(scenario())


def test_table_retries_its_load(cluster, logbook):
    async def scenario():
        async with kiel.Table(cluster.brokers, "prices", connect_in_background=True) as table:
            with pytest.raises(kiel.UsageError, match="catch_up"):
                table.get("tea")
            with pytest.raises(kiel.DeadlineError, match=UNREACHABLE):
                await table.catch_up(timeout_ms=500)
            assert not table.health()["loaded"]
            cluster.broker_up()
            with pytest.raises(kiel.UnknownTopicError):
                await table.catch_up()
            cluster.produce("prices", 3, key="tea")
            await until(lambda: table.health()["loaded"])
            await table.catch_up()
            assert dict(table) == {"tea": 3}

    asyncio.run(scenario())
    logbook.expect("cannot load")


def test_topic_stream_disconnects_browsers_until_it_is_loaded(cluster, logbook):
    async def scenario():
        async with create("stream", cluster.brokers) as stream:
            listener, port = bind_unused_port()
            server = HTTPServer(web.Application([("/", TopicStreamHandler, {"stream": stream})]))
            server.add_socket(listener)
            url = "http://127.0.0.1:%d/" % port
            # EventSource retries after a response that ends, but not after an error status.
            response = await httpclient.AsyncHTTPClient().fetch(url)
            assert response.headers["Content-Type"].startswith("text/event-stream")
            cluster.topic_error("t", "TOPIC_AUTHORIZATION_FAILED")
            cluster.broker_up()
            await until(lambda: "TOPIC_AUTHORIZATION_FAILED" in str(problems(stream)))
            cluster.topic_error("t", 0)
            await until(lambda: not problems(stream))
            chunks = []
            browser = httpclient.AsyncHTTPClient().fetch(url, streaming_callback=chunks.append)
            await until(lambda: b'"old"' in b"".join(chunks))
        await browser
        server.stop()

    asyncio.run(scenario())
    logbook.expect("cannot load")


@pytest.mark.real_time
def test_blocking_producer_always_connects_in_background(cluster):
    with pytest.raises(kiel.ConfigurationError, match="always connects in the background"):
        kiel.BlockingProducer(cluster.brokers, connect_in_background=False)
    with kiel.BlockingProducer(cluster.brokers, connect_in_background=True) as producer:
        sent = producer.produce("t", "new")
        cluster.broker_up()
        assert sent.result(30).offset == 1


def test_refused_transactional_id_fails_readiness_until_it_is_allowed(cluster, logbook):
    async def scenario():
        async with create("transactional", cluster.brokers) as producer:
            cluster.push_errors("init_producer_id", ["TRANSACTIONAL_ID_AUTHORIZATION_FAILED"] * 1000)
            cluster.broker_up()
            with pytest.raises(kiel.AuthorizationError):
                await producer.transaction().begin()
            assert problems(producer) == ["Producer: cannot connect: AuthorizationError; see the log"]
            cluster.clear_errors("init_producer_id")
            await until(lambda: not problems(producer))
            async with producer.transaction() as transaction:
                transaction.produce("t", "new")

    asyncio.run(scenario())
    assert cluster.values("t") == ["old", "new"]
    assert len(logbook.expect("cannot connect: transactional id")) == 1


@pytest.mark.real_time
def test_grouped_consumer_is_not_ready_without_zookeeper(cluster, refusing_address, logbook):
    async def scenario():
        cluster.broker_up()
        async with kiel.GroupedConsumer(cluster.brokers, "g", refusing_address, connect_in_background=True) as consumer:
            await until(lambda: any("cannot join yet" in line for line in logbook.lines()))
            assert "not a member of group g" in check_health([consumer])["problems"][0]
            assert check_health([consumer], "alive")["problems"] == []

    asyncio.run(scenario())
    logbook.expect("cannot join yet")
