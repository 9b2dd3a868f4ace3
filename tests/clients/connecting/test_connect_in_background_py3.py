"""connect_in_background with asyncio: cancellation, process(), the probes, and the clients that need Python 3."""

import asyncio

import pytest
from tornado import httpclient, web
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port

import kiel
from kiel.sasl import Plain
from kiel.web import TopicStream, TopicStreamHandler, check_health
from tests.support import background_connection
from tests.support.accounts import Accounts
from tests.support.background_connection import UNREACHABLE
from tests.support.scripted import ScriptedCluster
from tests.support.secrets import PASSWORD
from tests.support.waiting import until

cluster = background_connection.cluster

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
            assert (await call)[0] == ("old" if kind == "classic" else "new")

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
            cluster.produce("t", "new")
            assert await background_connection.next_batch(consumer) == ["new"]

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
