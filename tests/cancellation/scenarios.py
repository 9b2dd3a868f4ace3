"""For each public awaitable: how an application calls it, and what must hold after an interruption."""

import asyncio
import collections
import contextlib
import datetime
import functools
import inspect
import socket
from unittest import mock

from tornado import httpserver, testing, web

import kiel
import kiel.web
from kiel.clients.admin import QuotaEntity
from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest
from kiel.protocol.list_offsets import OffsetRequest
from tests.cancellation.cancellation_trial import HANG_SECONDS, INTERRUPTED, VALUES
from tests.support.batches import batch_of
from tests.support.logs import values_in
from tests.support.waiting import until

# `covers` names public methods of `kind`; `servers` names the real servers that the scenario needs.
# `stride` is the number of iterations from one interruption to the next.
Scenario = collections.namedtuple("Scenario", "kind name covers run servers stride")
SCENARIOS = []
SERVER_STRIDE = 17

GROUP_CONSUMERS = ["ManagedConsumer", "GroupedConsumer"]
CONSUMERS = ["SingleConsumer"] + GROUP_CONSUMERS
SHARE = ["ShareConsumer"]
CLIENTS = ["Producer", "Admin"] + CONSUMERS + SHARE
CLOSABLE = CLIENTS + ["TransactionalProducer", "TopicStream", "Table"]


def scenario(kinds, covers=None, name=None, servers=(), stride=4):
    """Register a scenario for each of `kinds`. By default it covers the method that it is named after."""

    def register(run):
        for kind in kinds:
            needed = ("zookeeper",) if kind in ("GroupedConsumer", "PartitionAllocator") else servers
            title = name or run.__name__
            step = SERVER_STRIDE if needed else stride
            SCENARIOS.append(Scenario(kind, title, covers or [title], run, needed, step))
        return run

    return register


def scenarios(kinds, servers=(), stride=4, **calls):
    """Register run(trial, call) for each method name in `calls`."""

    def register(run):
        for name, call in calls.items():
            scenario(kinds, name=name, servers=servers, stride=stride)(functools.partial(run, call=call))
        return run

    return register


def earliest_offset(consumer):
    return getattr(consumer, "BEGINNING", None)


def produced(trial):
    return [int(value) for value in values_in(trial.cluster.log("out"))]


def committed_output(trial):
    ended = trial.cluster.transactional(trial.group).ended
    return [int(value) for state, values, _ in ended if state == "committed" for value in values]


async def next_batch(consumer, **options):
    if isinstance(consumer, kiel.SingleConsumer):
        options["start"] = consumer.BEGINNING
    while True:
        values = await consumer.consume("in", **options)
        if values:
            return values


async def check_usable(trial, client):
    if trial.has_closed:
        return
    if trial.kind in CONSUMERS + SHARE:
        assert await next_batch(client) == VALUES
    elif trial.kind == "Producer":
        await client.produce("out", 0)
    elif trial.kind == "TransactionalProducer":
        async with client.transaction():
            await client.produce("out", 0)
    elif trial.kind == "Admin":
        await client.list_topics()
    elif trial.kind == "Table":
        await client.catch_up()
        assert client == {"key": 0}
    else:
        client.client.check_usable()


# -- every client


@scenario(["TopicStream", "Table"])
@scenario(CLIENTS + ["TransactionalProducer"], stride=1)
async def connect(trial):
    client = trial.new()
    await trial.interrupt(client, client.connect)
    if not trial.has_closed:
        await client.connect()
    await check_usable(trial, client)


@scenario(["ManagedConsumer"], ["__aenter__", "__aexit__"], stride=1)
@scenario([kind for kind in CLOSABLE if kind != "ManagedConsumer"], ["__aenter__", "__aexit__"])
async def async_with(trial):
    client = trial.new()
    trial.clients.remove(client)

    async def block():
        async with client:
            await asyncio.sleep(0)

    await trial.interrupt(client, block)


@scenario(CLOSABLE, ["close", "wind_down"])
async def close(trial):
    """Once close() has started, it flushes, commits and leaves the group, without a second call."""
    client = await trial.connected()
    if trial.kind in CONSUMERS + SHARE:
        await next_batch(client)
        client.acknowledge()
    elif trial.kind == "Producer":
        client.produce("out", 0)
    elif trial.kind == "TransactionalProducer":
        await client.transaction().begin()
        await client.produce("out", 0)

    async def call():
        trial.clients.remove(client)
        await client.close()

    await trial.interrupt(client, call if inspect.iscoroutinefunction(client.close) else client.close)
    if getattr(client, "closing", False):
        trial.clients.clear()
    if trial.kind in GROUP_CONSUMERS + SHARE:
        await until(lambda: trial.committed >= len(VALUES), HANG_SECONDS)
    elif trial.kind == "Producer":
        await until(lambda: 0 in produced(trial), HANG_SECONDS)


def send(client):
    if isinstance(client, kiel.SingleConsumer):
        return client.send({1: OffsetRequest(replica_id=-1, topics=[])})
    return client.send({1: GroupCoordinatorRequest(coordinator_keys=["other"], key_type=GROUP)})


@scenarios(CLIENTS, send=send)
@scenarios(["Producer"], cluster_topic=lambda client: client.cluster.topic("out", 60000))
@scenarios(["TopicStream"], catch_up=lambda stream: stream.catch_up(""))
@scenarios(CONSUMERS + ["Admin"], stride=7, offsets_for_times=lambda client: client.offsets_for_times({"in": {0: 0}}))
@scenarios(CONSUMERS, stride=23, beginning_offsets=lambda client: client.beginning_offsets("in"))
@scenarios(CONSUMERS, stride=7, end_offsets=lambda client: client.end_offsets("in"))
@scenarios(
    CONSUMERS, stride=13, determine_offsets=lambda client: client.determine_offsets("in", earliest_offset(client))
)
@scenarios(GROUP_CONSUMERS, stride=13, determine_coordinator=lambda client: client.determine_coordinator())
@scenarios(CONSUMERS, stride=13, wait_until_ready=lambda client: client.wait_until_ready())
@scenarios(GROUP_CONSUMERS, stride=13, committed=lambda client: client.committed("in"))
async def query(trial, call):
    client = await trial.connected()
    await trial.interrupt(client, lambda: call(client))
    # The other half of the trials close the client while the cancelled call's requests are in flight.
    if trial.iterations % 2:
        await check_usable(trial, client)


# -- consumers


@scenario(SHARE, stride=13)
async def wait_until_ready(trial):
    """A record that the call has acquired is delivered later."""
    consumer = await trial.connected()
    await trial.interrupt(consumer, consumer.wait_until_ready)
    values = []
    while not trial.has_closed and len(values) < len(VALUES):
        values += await next_batch(consumer)
        assert values == VALUES[: len(values)]


@scenarios(
    CONSUMERS,
    consume=lambda consumer: consumer.consume("in", earliest_offset(consumer), max_records=1),
    consume_records=lambda consumer: consumer.consume_records(
        "in" if isinstance(consumer, kiel.SingleConsumer) else None, earliest_offset(consumer), max_records=1
    ),
    records=lambda consumer: consumer.records("in", earliest_offset(consumer)).__anext__(),
)
async def consume(trial, call):
    """The first record is either received or redelivered, and is committed only if it was received."""
    consumer = await trial.connected()
    result = INTERRUPTED
    with contextlib.suppress(StopAsyncIteration):
        result = await trial.interrupt(consumer, lambda: call(consumer))
    count = 1 if result is not INTERRUPTED and result else 0
    if not trial.has_closed:
        assert await next_batch(consumer) == VALUES[count:]
    await consumer.close()
    assert trial.committed <= count


@scenario(CONSUMERS + SHARE, ["subscribe", "unsubscribe"], stride=7)
async def resubscribe(trial):
    """An interrupted change still takes effect, and the unacknowledged batch is redelivered."""
    consumer = await trial.connected()
    start = {"start": consumer.BEGINNING} if isinstance(consumer, kiel.SingleConsumer) else {}
    await consumer.subscribe(["in"], **start)
    await next_batch(consumer)
    await trial.interrupt(consumer, consumer.unsubscribe)
    if not trial.has_closed:
        await consumer.unsubscribe()
        await consumer.subscribe(["in"], **start)
    await check_usable(trial, consumer)
    assert trial.committed == 0


@scenario(CONSUMERS, ["seek_to_beginning", "seek_to_end", "seek_to_time"], stride=13)
async def seek_by_lookup(trial):
    """An interrupted seek leaves nothing paused, and never overrides a later one."""
    consumer = await trial.connected()
    await trial.interrupt(consumer, lambda: consumer.seek_to_time("in", datetime.timedelta(0)))
    if not trial.has_closed:
        await consumer.seek_to_beginning("in")
    await check_usable(trial, consumer)


@scenario(CONSUMERS, stride=13)
async def stop_at(trial):
    """Cancelling removes the bound, and the records beyond it are delivered next."""
    consumer = await trial.connected()
    await next_batch(consumer, max_records=1)
    consumer.acknowledge()
    bounds = []

    def call():
        bounds.append(consumer.stop_at("in", {0: 1}))
        return bounds[0]

    await trial.interrupt(consumer, call)
    if not trial.has_closed:
        for done in bounds:
            if not done.cancelled():
                done.cancel()
        assert await next_batch(consumer) == VALUES[1:]


@scenario(CONSUMERS, ["consume"], stride=13)
async def consume_until_closed(trial):
    """The next call delivers exactly the records that the handler has not finished."""
    consumer = await trial.connected()
    handled = await next_batch(consumer, max_records=1)
    consumer.acknowledge("in")
    closing = []

    async def handle(value):
        await asyncio.sleep(0)
        handled.append(value)
        if handled == VALUES:
            closing.append(consumer.close())

    await trial.interrupt(consumer, lambda: kiel.consume_until_closed(consumer, "in", handle))
    await asyncio.gather(*closing)
    if not consumer.closing:
        assert handled + await next_batch(consumer) == VALUES


@scenario(["SingleConsumer"], ["records"])
async def records_until(trial):
    """An interrupted step loses no record, and the same iterator still stops at the end."""
    consumer = await trial.connected()
    records = consumer.records("in", consumer.BEGINNING, until=consumer.END)
    result = await trial.interrupt(consumer, records.__anext__)
    if not trial.has_closed:
        assert [each.value async for each in records] == VALUES[result is not INTERRUPTED :]


@scenarios(
    ["Table"],
    wait_for=lambda table: table.wait_for(kiel.RecordMetadata("table", 0, 1, 1000)),
    catch_up=lambda table: table.catch_up(),
)
async def table_wait(trial, call):
    """The table keeps following its topic, and reports each update once."""
    changes = []

    async def on_change(*change):
        changes.append(change)
        await asyncio.sleep(0)

    table = await trial.connected(on_change=on_change)
    trial.cluster.append("table", 0, batch_of([(1000, b"key", b"1", None)]))
    await trial.interrupt(table, lambda: call(table))
    if not trial.has_closed:
        await call(table)
        assert (table["key"], changes) == (1, [("key", 0, 1)])


@scenario(GROUP_CONSUMERS)
async def commit_offsets(trial):
    """An interrupted commit never overwrites a later one."""
    consumer = await trial.connected(autocommit=False)
    await next_batch(consumer)
    if await trial.interrupt(consumer, lambda: consumer.commit_offsets({"in": {0: 1}})) is not INTERRUPTED:
        assert trial.committed == 1
    if not trial.has_closed:
        await consumer.commit_offsets({"in": {0: 2}})
        await consumer.close()
        assert trial.committed == 2


@scenario(GROUP_CONSUMERS + SHARE, stride=7)
async def process(trial, **options):
    """Only handled records are committed. The last handler closes the consumer, so shutdown is interrupted too."""
    consumer = trial.new()
    handled = []

    async def handle(record):
        await asyncio.sleep(0)
        handled.append(record.value)
        if record.value == VALUES[-1]:
            consumer.loop.add_callback(consumer.close)
        return kiel.Message("out", record.value) if options else None

    ordering = {"concurrency": 1} if trial.kind in SHARE else {"ordering": "partition"}
    await trial.interrupt(consumer, lambda: consumer.process(handle, **ordering, **options))
    await consumer.close()
    assert handled[: trial.committed] == VALUES[: trial.committed]
    assert trial.committed == len(VALUES) or not trial.finished_first


@scenario(["ManagedConsumer"], ["process"], stride=17)
async def process_in_transactions(trial):
    await process(trial, transactional_id=trial.group)
    assert committed_output(trial) == VALUES[: trial.committed]


@scenarios(
    SHARE,
    consume=lambda consumer: consumer.consume(max_records=1),
    consume_records=lambda consumer: consumer.consume_records(max_records=1),
)
async def share_consume(trial, call):
    """A record that was not received is not accepted, and the next call gets it without another delivery."""
    consumer = await trial.connected()
    rest = []
    result = await trial.interrupt(consumer, lambda: call(consumer))
    count = 1 if result is not INTERRUPTED and result else 0
    if trial.has_closed:
        assert trial.committed == 0
        return
    while len(rest) < len(VALUES) - count:
        rest += [(record.value, record.delivery_count) for record in await consumer.consume_records()]
    assert rest == [(value, 1) for value in VALUES[count:]]


@scenario(SHARE, name="commit")
async def share_commit(trial):
    consumer = await trial.connected()
    await next_batch(consumer)
    consumer.acknowledge()
    await trial.interrupt(consumer, consumer.commit)
    await consumer.close()
    assert trial.committed == len(VALUES)


# -- producers


@scenarios(
    ["Producer"],
    produce=lambda producer, source: producer.produce("out", next(source)),
    try_produce=lambda producer, source: producer.try_produce("out", next(source)),
    produce_many=lambda producer, source: producer.produce_many("out", source),
    flush=lambda producer, source: [producer.produce("out", next(source)), producer.flush()][-1],
)
async def produce(trial, call):
    """An accepted record is sent once, and the other records of its batch are not affected."""
    producer = await trial.connected()
    source = iter([1])
    neighbour = producer.produce("out", 0)
    await trial.interrupt(producer, lambda: call(producer, source))
    await neighbour
    await producer.close()
    assert produced(trial) + list(source) == [0, 1]


async def copy_exactly_once(trial, first_attempt):
    """Output and offsets stay atomic, and a later transaction finishes the work of an interrupted one."""
    consumer = await trial.connected("ManagedConsumer", autocommit=False)
    producer = await trial.connected("TransactionalProducer")
    await first_attempt(producer, consumer)
    while not trial.has_closed and trial.committed < len(VALUES):
        async with producer.transaction(consumer):
            await producer.produce_many("out", await next_batch(consumer))
    await producer.close()
    assert committed_output(trial) == VALUES[: trial.committed]


@scenario(["Transaction"], ["__aenter__", "__aexit__"], "async_with")
async def transaction_block(trial):
    async def block(producer, consumer):
        async with producer.transaction(consumer):
            await producer.produce_many("out", await next_batch(consumer, max_records=2))

    async def attempt(producer, consumer):
        await consumer.wait_until_ready()
        await trial.interrupt(producer, lambda: block(producer, consumer))

    await copy_exactly_once(trial, attempt)


@scenario(["Transaction"])
async def begin(trial):
    async def attempt(producer, consumer):
        transaction = producer.transaction(consumer)
        if await trial.interrupt(producer, transaction.begin) is not INTERRUPTED:
            await transaction.abort()

    await copy_exactly_once(trial, attempt)


@scenarios(
    ["Transaction"],
    produce=lambda transaction, consumer: transaction.produce("out", -1),
    produce_many=lambda transaction, consumer: transaction.produce_many("out", [-1, -2]),
    send_offsets=lambda transaction, consumer: transaction.send_offsets(consumer),
    commit=lambda transaction, consumer: transaction.commit(),
    abort=lambda transaction, consumer: transaction.abort(),
)
async def transaction_step(trial, call):
    async def attempt(producer, consumer):
        transaction = await producer.transaction(consumer).begin()
        await producer.produce_many("out", await next_batch(consumer, max_records=2))
        await trial.interrupt(producer, lambda: call(transaction, consumer))
        try:
            await transaction.abort()
        except kiel.UsageError:
            assert trial.committed == 2

    await copy_exactly_once(trial, attempt)


# -- Admin

TOPIC = "cancellation"
ACL = kiel.Acl("User:nobody", "read", "topic", TOPIC)


async def abort_missing_transaction(admin):
    try:
        await admin.abort_transaction(TOPIC, 0, 0)
    except kiel.UsageError as error:
        if "no open transaction" not in str(error):
            raise


@scenarios(
    ["Admin"],
    create_topics=lambda admin: admin.create_topics("new", partitions=1, replication=1),
    delete_topics=lambda admin: admin.delete_topics("out"),
    list_topics=lambda admin: admin.list_topics(),
    describe_topics=lambda admin: admin.describe_topics("in"),
    list_offsets=lambda admin: admin.list_offsets("in"),
    offsets_at=lambda admin: admin.offsets_at("in", 0),
)
@scenarios(
    ["Admin"],
    ("kafka", "zookeeper"),
    list_groups=lambda admin: admin.list_groups(),
    describe_groups=lambda admin: admin.describe_groups(TOPIC),
)
@scenarios(
    ["Admin"],
    ("kafka",),
    create_partitions=lambda admin: admin.create_partitions({TOPIC: 1}),
    delete_records=lambda admin: admin.delete_records({TOPIC: {0: 0}}),
    describe_configs=lambda admin: admin.describe_configs("topic", TOPIC, ["retention.ms"]),
    alter_configs=lambda admin: admin.alter_configs("topic", {TOPIC: {"retention.ms": 1000}}, validate_only=True),
    delete_groups=lambda admin: admin.delete_groups(TOPIC),
    remove_members=lambda admin: admin.remove_members(TOPIC, "nobody"),
    committed=lambda admin: admin.committed(TOPIC),
    lag=lambda admin: admin.lag(TOPIC),
    reset_offsets=lambda admin: admin.reset_offsets(TOPIC, TOPIC, to=admin.END),
    delete_offsets=lambda admin: admin.delete_offsets(TOPIC, {TOPIC: [0]}),
    set_offsets=lambda admin: admin.set_offsets(TOPIC, {TOPIC: {0: 0}}),
    describe_quotas=lambda admin: admin.describe_quotas(),
    alter_quotas=lambda admin: admin.alter_quotas({QuotaEntity(TOPIC): {"producer_byte_rate": 1}}, validate_only=True),
    list_transactions=lambda admin: admin.list_transactions(),
    describe_transactions=lambda admin: admin.describe_transactions(TOPIC),
    find_hanging_transactions=lambda admin: admin.find_hanging_transactions(TOPIC),
    abort_transaction=abort_missing_transaction,
    describe_cluster=lambda admin: admin.describe_cluster(),
    elect_leaders=lambda admin: admin.elect_leaders({TOPIC: [0]}),
    reassign_partitions=lambda admin: admin.reassign_partitions({TOPIC: {0: [1]}}),
    reassignments=lambda admin: admin.reassignments(),
    partition_sizes=lambda admin: admin.partition_sizes([TOPIC]),
    list_acls=lambda admin: admin.list_acls(),
    create_acls=lambda admin: admin.create_acls(ACL),
    delete_acls=lambda admin: admin.delete_acls(ACL.principal),
    scram_users=lambda admin: admin.scram_users(),
    set_scram_password=lambda admin: admin.set_scram_password(TOPIC, "unused"),
    delete_scram_password=lambda admin: admin.delete_scram_password(TOPIC),
)
async def administer(trial, call):
    """Cancelling one call does not cancel another that shares its connection attempt or metadata request."""
    admin = await trial.connected()
    admin.cluster.disconnect(1, None)

    async def request():
        # An error response also completes the round trip: the test broker has no authorizer, for example.
        with contextlib.suppress(kiel.BrokerError):
            await call(admin)

    async def concurrent_call():
        with contextlib.suppress(kiel.KielError if trial.method == "close" else ()):
            await admin.describe_topics(TOPIC if trial.servers else "in")

    other = asyncio.ensure_future(concurrent_call())
    await trial.interrupt(admin, request)
    await other


@scenario(["Admin"], ["pause_group", "resume_group"], servers=("kafka", "zookeeper"))
async def reset_during_pause(trial):
    """An interrupted reset leaves no lock that would keep the group from resuming."""
    kazoo = trial.servers["kazoo"]
    root = "%s/kiel/groups/%s" % (trial.chroot, TOPIC)
    kazoo.ensure_path(root)
    admin = await trial.connected()

    async def operate():
        await admin.pause_group(TOPIC)
        await admin.set_offsets(TOPIC, {TOPIC: {0: 0}})
        await admin.resume_group(TOPIC)

    await trial.interrupt(admin, operate)
    await until(lambda: not getattr(kazoo.exists(root + "/paused"), "numChildren", 0))


# -- PartitionAllocator


@scenario(["PartitionAllocator"])
async def start(trial):
    allocator = trial.new()
    await trial.interrupt(allocator, lambda: allocator.start({"in": [0]}))


@scenarios(
    ["PartitionAllocator"],
    stop=lambda allocator: allocator.stop(),
    take=lambda allocator: allocator.take({("in", 1)}),
    release=lambda allocator: allocator.release({("in", 0)}),
    add_partitions=lambda allocator: allocator.add_partitions({"out": [0]}),
    remove_partitions=lambda allocator: allocator.remove_partitions({"in": [1]}),
    remove_topic=lambda allocator: allocator.remove_topic("in"),
)
async def allocate(trial, call):
    allocator = trial.new()
    await allocator.start({"in": [0, 1]})
    await allocator.take({("in", 0)})
    await trial.interrupt(allocator, lambda: call(allocator))


# -- kiel.web


@scenario(["kiel"], stride=7)
async def run_until_stopped(trial):
    """A shutdown that is interrupted leaves clients that the application can still close."""
    clients = [await trial.connected(kind) for kind in ("Producer", "ManagedConsumer", "TopicStream")]
    pending_send = clients[0].produce("out", 0)
    await trial.interrupt(clients[1], lambda: kiel.run_until_stopped(*clients, pending_send))
    await pending_send
    assert (produced(trial), trial.committed) == ([0], 0)


@scenario(["kiel"], stride=7)
async def shut_down(trial):
    """An interrupted call does not stop the shutdown."""
    clients = [await trial.connected(kind) for kind in ("Producer", "ManagedConsumer", "TopicStream")]
    pending_send = clients[0].produce("out", 0)
    await trial.interrupt(clients[1], lambda: kiel.shut_down(*clients))
    await pending_send
    assert (produced(trial), trial.committed) == ([0], 0)


async def browse(trial, stream, route, expected):
    """Tornado never cancels a handler. The browser's request is cancelled instead, which closes its connection."""
    listener, port = testing.bind_unused_port()
    server = httpserver.HTTPServer(web.Application([("/", *route)]))
    server.add_socket(listener)

    async def request():
        loop = asyncio.get_running_loop()
        response = b""
        with socket.create_connection(("127.0.0.1", port)) as browser:
            browser.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            readable = asyncio.Event()
            loop.add_reader(browser, readable.set)
            try:
                while expected not in response:
                    await readable.wait()
                    readable.clear()
                    with contextlib.suppress(BlockingIOError):
                        data = browser.recv(65536, socket.MSG_DONTWAIT)
                        if not data:
                            assert trial.has_closed, response
                            return
                        response += data
            finally:
                loop.remove_reader(browser)

    try:
        await trial.interrupt(stream, request)
        await until(lambda: stream.spectator_count == 0, HANG_SECONDS)
    finally:
        server.stop()
        await server.close_all_connections()


# These return what the application's hook or Tornado's method returns.
STREAM_HOOKS = """
    may_subscribe routing_keys options prepare open on_message on_close on_finish get_current_user
    get_login_url set_default_headers select_subprotocol write_message finish
""".split()


@scenario(["TopicStreamHandler"], ["get", "send", *STREAM_HOOKS], "get")
async def stream_request(trial):
    stream = await trial.connected("TopicStream")
    await browse(trial, stream, (kiel.web.TopicStreamHandler, {"stream": stream}), b"data: 3")


@scenario(["MetricsHandler"], name="get")
async def metrics_request(trial):
    stream = await trial.connected("TopicStream")
    with mock.patch("kiel.constants.SLICE_SECONDS", 0):  # flushes after every metric
        await browse(trial, stream, (kiel.web.MetricsHandler, {"clients": [stream]}), b"200 OK")


@scenario(["kiel"], stride=7)
async def prometheus_text(trial):
    consumer = await trial.connected("ManagedConsumer")
    with mock.patch("kiel.constants.SLICE_SECONDS", 0):  # yields after every metric
        await trial.interrupt(consumer, lambda: kiel.web.prometheus_text([consumer]))
    assert b"kiel_consumer_member" in await kiel.web.prometheus_text([consumer])
    if not trial.has_closed:
        assert await next_batch(consumer) == VALUES
