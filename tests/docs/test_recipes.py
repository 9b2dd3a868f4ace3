"""Runs the recipes on real Kafka, through crashes, and on the embedded cluster, through broker faults."""

import asyncio
import contextlib
import shlex
import signal
import sqlite3
import sys
import uuid

import pytest

import kiel
from tests.docs import blocks
from tests.support import commands, process
from tests.support.admin_waits import until_response
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FILES = blocks.files("docs/recipes.rst")


def setting(text):
    """Return the replacement that adds a setting to a recipe's ManagedConsumer."""
    return "kiel.ManagedConsumer(", "__import__('functools').partial(kiel.ManagedConsumer, %s)(" % text


def recipe(name, *replacements):
    code = FILES[name]
    for old, new in replacements:
        assert old in code
        code = code.replace(old, new)
    return code


def load(name, *replacements):
    names = {"__name__": "recipe"}
    exec(recipe(name, *replacements), names)
    return names


@pytest.fixture
def start():
    """Returns a function that runs a recipe in a separate process."""
    programs = []

    def start_program(brokers, name, *replacements):
        programs.append(process.Server("recipe-"))
        programs[-1].start([sys.executable, "-u", "-c", recipe(name, ("localhost:9092", brokers[0]), *replacements)])
        return programs[-1]

    yield start_program
    for program in programs:
        program.close()


@pytest.fixture
def name():
    """A unique name for the test's topic and group."""
    return "recipe-" + uuid.uuid4().hex


async def create_topics(brokers, topics, partitions):
    async with kiel.Admin(brokers) as admin:
        await admin.create_topics(topics, partitions=partitions)


async def finish(program):
    """Return the exit status and the output lines of a program that ends by itself."""
    await until(lambda: not program.running)
    return program.stop(), process.without_stall_warnings(program.log()).splitlines()


def test_requests_get_their_own_replies_after_a_responder_crash(kafka, start, name):
    brokers = kafka.bootstrap
    own_names = ('"quotes', '"' + name)
    static = setting("group_instance_id='responder'")  # its replacement need not wait for the session timeout
    hang = ("    return {", "    print('handling')\n    await asyncio.Future()\n    return {")
    requester = load("caller.py")["requester"]
    topics = name + ".requests", name + ".replies"

    async def scenario():
        await create_topics(brokers, topics, 2)
        crashing = start(brokers, "responder.py", own_names, static, hang)
        async with requester(brokers, *topics) as first, requester(brokers, *topics) as second:
            replies = asyncio.gather(*[(first, second)[n % 2]({"quantity": n}, timeout=60) for n in range(40)])
            await until(lambda: "handling" in crashing.log())
            crashing.kill()
            responder = start(brokers, "responder.py", own_names, static)
            assert await replies == [{"total": 12 * n} for n in range(40)]
        caller = start(brokers, "caller.py", own_names, ("timeout=10", "timeout=60"))
        status, lines = await finish(caller)
        assert (status, lines[-1]) == (0, "{'total': 36}")
        assert responder.stop() == 0

    asyncio.run(scenario())


def test_caller_times_out_in_an_outage_and_ignores_late_and_duplicate_replies(kiel_cluster, logbook):
    for topic in "requests", "replies":
        kiel_cluster.create_topic(topic)

    async def scenario():
        async with load("caller.py")["requester"](kiel_cluster.brokers, "requests", "replies") as request:
            kiel_cluster.broker_down()
            with pytest.raises(asyncio.TimeoutError):
                await request("during the outage", timeout=0.1)
            kiel_cluster.broker_up()
            for value in "first", "second":
                reply = asyncio.ensure_future(request(value, timeout=60))
                await until(lambda value=value: value in kiel_cluster.values("requests"))
                kiel_cluster.produce("replies", "no correlation id")
                for record in kiel_cluster.records("requests") * 2:
                    kiel_cluster.produce("replies", record.value, headers=record.headers)
                assert await reply == value

    asyncio.run(scenario())
    logbook.allow("no broker could be reached")


def test_caller_raises_the_error_that_stopped_its_listener(kiel_cluster):
    for topic in "requests", "replies":
        kiel_cluster.create_topic(topic)
    kiel_cluster.push_errors("fetch", ["TOPIC_AUTHORIZATION_FAILED"] * 100)

    async def scenario():
        async with load("caller.py")["requester"](kiel_cluster.brokers, "requests", "replies") as request:
            for _ in range(2):
                with pytest.raises(kiel.AuthorizationError):
                    await request("anything", timeout=60)

    asyncio.run(scenario())


def test_job_drains_the_backlog_of_a_crashed_run(kafka, start, name):
    brokers = kafka.bootstrap
    own_names = [('"orders"', repr(name)), ('"export"', repr(name))]
    hang = ("    print(", "    if record.value >= 5:\n        await asyncio.Future()\n    print(")

    async def scenario():
        # Partition 0 has a backlog, 1 ends with a transaction marker, 2 has expired past its commit and 3 is empty.
        await create_topics(brokers, name, 4)
        async with kiel.Producer(brokers) as producer, kiel.Admin(brokers) as admin:
            await producer.produce_many(name, range(10), partition=0)
            async with kiel.Producer(brokers, transactional_id=name) as transactional:
                async with transactional.transaction() as transaction:
                    await transaction.produce(name, 10, partition=1)
            await admin.reset_offsets(name, {name: [2]}, to=0)
            await producer.produce(name, -1, partition=2)
            kafka.delete_records(name, 2, 1)

            shortest_session = setting("session_timeout_ms=6000, heartbeat_interval_ms=500")
            crashing = start(brokers, "job.py", *own_names, shortest_session, hang)
            await until_response(lambda: admin.committed(name, name), lambda offsets: offsets[name].get(0) == 5)
            crashing.kill()

        for expected in range(5, 11), []:
            status, lines = await finish(start(brokers, "job.py", *own_names))
            assert status == 0, lines
            assert sorted(int(line) for line in lines if line.isdigit()) == list(expected)

    asyncio.run(scenario())


def test_job_ends_despite_new_records_a_dead_letter_and_a_broker_outage(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders")
    kiel_cluster.produce_many("orders", range(5))
    job = load("job.py")
    handled = set()

    async def export(record):
        await asyncio.sleep(0.01)
        kiel_cluster.produce("orders", record.value + 5)  # the topic always has a backlog
        if record.value == 2:
            raise kiel.Reject("invalid order")
        if record.value == 3:
            kiel_cluster.broker_down()
            await asyncio.sleep(0.6)  # includes one of the job's checks
            kiel_cluster.broker_up()
        handled.add(record.value)

    job["export"] = export
    asyncio.run(job["main"](kiel_cluster.brokers))
    assert handled == {0, 1, 3, 4}
    assert kiel_cluster.values("dlq.export.orders") == [2]
    logbook.expect("invalid order")
    logbook.allow("offset commit failed; retrying")
    logbook.allow("no broker could be reached")


def test_job_ends_if_its_last_records_fail_but_waits_for_an_outage(kafka, start, name):
    own_names = [('"orders"', repr(name)), ('"export"', repr(name))]
    quick_retries = ("  export,", "  export, max_attempts=1,")
    outage = ("async def export", "outage = [ConnectionError()] * 2\nasync def export")
    failures = ("    print(", "    if outage:\n        raise outage.pop()\n    assert record.value < 5\n    print(")

    async def scenario():
        await create_topics(kafka.bootstrap, name, 1)
        async with kiel.Producer(kafka.bootstrap) as producer, kiel.Admin(kafka.bootstrap) as admin:
            for values, exported, changes in (range(5), range(5), []), (range(5, 35), [], [("] * 2", "] * 0")]):
                await producer.produce_many(name, values)
                job = start(kafka.bootstrap, "job.py", *own_names, quick_retries, outage, failures, *changes)
                status, lines = await finish(job)
                assert status == 0, lines
                assert sorted(int(line) for line in lines if line.isdigit()) == list(exported)
            dead_letters = f"dlq.{name}.{name}"
            assert await admin.list_offsets(dead_letters) == {dead_letters: {0: (0, 30)}}

    asyncio.run(scenario())


def test_job_waits_for_an_open_transaction(kafka, start, name):
    changes = [('"orders"', repr(name)), ('"export"', repr(name))]

    async def scenario():
        await create_topics(kafka.bootstrap, name, 2)
        async with kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce(name, 0, partition=0)
        async with kiel.Producer(kafka.bootstrap, transactional_id=name, transaction_timeout_ms=600000) as producer:
            async with producer.transaction() as transaction:
                for partition in range(2):
                    await transaction.produce(name, 1, partition=partition)
                job = start(kafka.bootstrap, "job.py", *changes)
                await until(lambda: "0" in job.log().splitlines())
        status, lines = await finish(job)
        assert (status, [line for line in lines if line.isdigit()]) == (0, ["0", "1", "1"])

    asyncio.run(scenario())


def test_job_rereads_partitions_whose_committed_offset_is_beyond_the_end(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 2)
    for number in range(3):
        kiel_cluster.produce("orders", number, partition=0)
    job = load("job.py")
    handled = []

    async def export(record):
        await asyncio.sleep(0.05)
        handled.append(record.value)

    async def scenario():
        async with kiel.ManagedConsumer(kiel_cluster.brokers, "export", ["orders"], autocommit=False) as consumer:
            await consumer.wait_until_ready()
            await consumer.commit_offsets({"orders": {0: 100, 1: 100}})
        await asyncio.wait_for(job["main"](kiel_cluster.brokers), 30)

    job["export"] = export
    asyncio.run(scenario())
    assert sorted(handled) == [0, 1, 2]
    logbook.expect("offset 100 is out of range")


def test_job_that_is_stopped_early_commits_and_exits_with_status_1(kiel_cluster, start):
    kiel_cluster.create_topic("orders")
    kiel_cluster.produce_many("orders", range(2))
    retry = ("flush=True)", "flush=True)\n    if record.value:\n        raise kiel.Retry(after_ms=600000)")
    job = start(kiel_cluster.brokers, "job.py", retry)

    async def scenario():
        await until(lambda: {"0", "1"} <= set(job.log().splitlines()))
        assert job.stop(signal.SIGTERM) == 1
        assert "ClosedError" in job.log().splitlines()[-1]
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            assert await admin.committed("export") == {"orders": {0: 1}}

    asyncio.run(scenario())


async def run_command(brokers, home, line):
    """Run a ``kiel`` command line that must succeed, and return its output."""
    argv = [sys.executable, "-m", *shlex.split(line)]
    status, output, errors = await asyncio.to_thread(commands.run, home, argv, KIEL_BROKERS=brokers[0])
    assert status == 0, errors
    return output.decode()


@pytest.mark.release
def test_database_has_each_order_once_after_a_crash_a_replay_and_a_restore(kafka, start, name, tmp_path):
    brokers = kafka.bootstrap
    database = tmp_path / "sales.db"
    static = setting("group_instance_id='sales'")  # its replacement need not wait for the session timeout
    changes = ('"sales.db"', repr(str(database))), ('"sales"', repr(name)), ('"orders"', repr(name)), static
    rejects_2 = ("< 2**63:", "< 2**63 and cents != 2:")
    hangs_after_5 = ("*row)", "*row)\n            if cents == 5: await asyncio.Future()")

    def execute(sql):
        with contextlib.closing(sqlite3.connect(database, autocommit=True)) as connection:
            return [value for (value,) in connection.execute(sql)]

    async def until_stored(amounts):
        await until(lambda: execute("SELECT cents FROM sales ORDER BY cents") == list(amounts), interval=0.05)

    async def scenario():
        await create_topics(brokers, name, 1)
        async with kiel.Producer(brokers) as producer, kiel.Admin(brokers) as admin:
            await producer.produce_many(name, [{"cents": cents} for cents in range(10)])
            crashing = start(brokers, "sales.py", *changes, rejects_2, hangs_after_5)
            await until_stored([0, 1, 3, 4, 5])
            crashing.kill()

            fixed = start(brokers, "sales.py", *changes)
            await until_stored([0, 1, *range(3, 10)])
            await run_command(brokers, tmp_path, f"kiel replay dlq.{name}.{name}")
            await until_stored(range(10))
            assert fixed.stop() == 0
            assert await admin.committed(name) == {name: {0: 10}, f"retry.{name}.{name}.0s": {0: 1}}

        # As after a restore from a backup, the database's offset is behind the committed one.
        execute("DELETE FROM sales WHERE cents > 6")
        restarted = start(brokers, "sales.py", *changes)
        await until_stored(range(10))
        assert restarted.stop() == 0

    execute(load("sales.py")["CREATE"])
    asyncio.run(scenario())


def test_adding_partitions_keeps_the_order_of_each_key(kiel_cluster, tmp_path):
    brokers = kiel_cluster.brokers
    show_lag, add_partitions = (
        text for _, text in blocks.with_languages("docs/recipes.rst", "Adding partitions without reordering a key")
    )
    keys = [f"customer-{number}" for number in range(20)]
    handled = []
    may_handle = asyncio.Event()

    async def handle(record):
        await may_handle.wait()
        handled.append(record)

    async def run_producer(values):
        async with kiel.Producer(brokers) as producer:
            await asyncio.gather(*(producer.produce("orders", value, key=key) for value in values for key in keys))

    async def lag():
        header, *rows = map(str.split, (await run_command(brokers, tmp_path, show_lag)).splitlines())
        return sum(int(row[header.index("LAG")]) for row in rows if row[:2] == ["billing", "orders"])

    async def scenario():
        async with kiel.ManagedConsumer(brokers, "billing", ["orders"], metadata_max_age_ms=1000) as consumer:
            billing = kiel.consume_until_closed(consumer, "orders", handle, records=True)
            await consumer.wait_until_ready()
            await run_producer(range(3))
            assert await lag() == 3 * len(keys)
            may_handle.set()
            await until_response(lag, lambda total: total == 0)
            assert len(handled) == 3 * len(keys)
            await run_command(brokers, tmp_path, add_partitions + " --yes")
            await run_producer(range(3, 6))
            await kiel_cluster.caught_up("billing", "orders")
        await billing

    kiel_cluster.create_topic("orders", 3)
    asyncio.run(scenario())
    by_key = [[record for record in handled if record.key == key.encode()] for key in keys]
    assert [[record.value for record in records] for records in by_key] == [list(range(6))] * len(keys)
    assert any(records[0].partition != records[-1].partition for records in by_key)
