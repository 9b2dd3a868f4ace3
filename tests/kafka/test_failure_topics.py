"""The retry and dead-letter topics of process() against Apache Kafka."""

import asyncio
import concurrent.futures
import contextlib
import os
import uuid

import pytest

import kiel
from kiel.handlers.process import retry_consumer
from tests.support import commands, secured
from tests.support.admin_waits import grant
from tests.support.processing_helpers import SHORT_BACKOFF
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SETTINGS = dict(max_wait_time=100)


@pytest.fixture
def name(logbook):
    """A unique name for the test's topic and group."""
    yield "t" + uuid.uuid4().hex[:12]
    for text in "failed and was sent", "failure handling", "stopped with an error", "commit failed; retrying":
        logbook.allow(text)


def fill(kafka, name, values, config=None):
    async def produce():
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce(name, value, key="key", partition=0) for value in values])

    kafka.create_topic(name, 2, config=config)
    asyncio.run(produce())


def process(kafka, name, handler, kind="done", count=1, client=None, **options):
    """Run process() until it has reported `count` events of `kind`. Return the values that succeeded."""
    done = []
    kinds = []

    def handle(record):
        handler(record)
        done.append(record.value)

    async def run():
        consumer = kiel.ManagedConsumer(group=name, topics=[name], **SETTINGS, **client or {"brokers": kafka.bootstrap})
        running = consumer.process(
            handle, max_attempts=1, on_event=lambda e: kinds.append(e.kind), **SHORT_BACKOFF, **options
        )
        await until(lambda: running.done() or kinds.count(kind) >= count, 60)
        await consumer.close()
        await running

    asyncio.run(run())
    return done


def admin(kafka, method, *arguments, **options):
    async def call():
        async with kiel.Admin(kafka.bootstrap) as client:
            return await getattr(client, method)(*arguments, **options)

    return asyncio.run(call())


def fail(record):
    raise OSError("database down")


@pytest.mark.parametrize("is_waiting", [False, True])
def test_offset_reset_with_retry_topic_redelivers_records_in_key_order(kafka, name, is_waiting, monkeypatch):
    # Partitions then start after the rebalance, as they do after a long scan.
    monkeypatch.setattr(retry_consumer, "SCAN_SECONDS", 0)
    fill(kafka, name, range(5))
    failures = [3]
    delay = 3600000 if is_waiting else 200

    def fail_once(record):
        if record.value in failures:
            fail(failures.pop())

    process(kafka, name, fail_once, *(("put_off", 2) if is_waiting else ("done", 5)), retry_later_ms=delay)
    admin(kafka, "reset_offsets", name, list(admin(kafka, "committed", name)), kiel.Admin.BEGINNING)
    assert process(kafka, name, id, count=5, retry_later_ms=delay) == list(range(5))
    assert not any(each.lag for topic in admin(kafka, "lag", name).values() for each in topic.values())


def test_unconsumed_and_expired_retry_records_log_warnings(kafka, name, logbook):
    async def wait_for_warning(text, is_processing):
        async with kiel.ManagedConsumer(kafka.bootstrap, name, [name], **SETTINGS) as consumer:
            running = consumer.process(id, **options) if is_processing else consumer.consume(name)
            await until(lambda: any(text in line for line in logbook.lines()), 60)
        with contextlib.suppress(kiel.ClosedError):
            await running
        logbook.expect(text)

    fill(kafka, name, range(5))
    options = dict(retry_later_ms=3600000, retry_topic="{topic}-retry-{delay}")
    retries = name + "-retry-3600s"
    process(kafka, name, fail, "put_off", 5, **options)
    asyncio.run(wait_for_warning("5 records are left waiting in retry topic " + retries, False))
    kafka.delete_records(retries, 0, 3)
    asyncio.run(wait_for_warning("3 records in retry topic %s[0] expired" % retries, True))


def test_replay_uses_custom_topic_names_when_source_has_maximum_limits(kafka, name, tmp_path):
    fill(kafka, name, range(3), {"max.message.bytes": 2**31 - 1, "retention.ms": 2**63 - 1})
    options = dict(retry_later_ms=10, retry_topic="{topic}-retry-{delay}", dead_letter_topic="{group}.DLT")
    process(kafka, name, fail, "dead_lettered", 3, **options)
    with concurrent.futures.ThreadPoolExecutor() as executor:
        command = executor.submit(commands.run, tmp_path, commands.command_line(kafka, "replay", name + ".DLT"))
        assert process(kafka, name, id, count=3, **options) == [0, 1, 2]
    status, out, _ = command.result()
    assert status == 0 and "3 records replayed to %s-retry-0s" % name in out.decode()


@pytest.mark.parametrize("is_transactional", [False, True])
def test_size_limits_are_raised_for_a_large_record(kafka, name, logbook, is_transactional):
    dead = "dlq.%s.%s" % (name, name)
    for topic in dead, "retry.%s.%s.10ms" % (name, name):
        kafka.create_topic(topic, 2, config={"max.message.bytes": 1000})
    fill(kafka, name, [os.urandom(100000).hex(), "next"], {"retention.ms": -1})

    def handle(record):
        if record.value != "next":
            fail(record)

    options = dict(retry_later_ms=10, transactional_id=name if is_transactional else None)
    assert process(kafka, name, handle, **options) == ["next"]
    configs = admin(kafka, "describe_configs", "topic", dead)[dead]
    assert configs["retention.ms"].value == "-1" and int(configs["max.message.bytes"].value) > 200000
    for text in "MESSAGE_TOO_LARGE", "transaction was aborted":
        logbook.allow(text)


def test_colliding_dead_letter_topic_name_raises_configuration_error(kafka, name):
    kafka.create_topic("dlq.%s_%s" % (name, name))
    kafka.create_topic(name)
    with pytest.raises(kiel.ConfigurationError, match="collides.*dead_letter_topic"):
        process(kafka, name, id)


@pytest.mark.parametrize("secured_kafka", ["4.4.0"], indirect=True)
@pytest.mark.parametrize("missing", ["Create", "Alter", "Read"])
def test_authorization_error_names_missing_retry_topic_permission(secured_kafka, name, logbook, missing):
    kafka = secured_kafka
    retries = name + "-retry-10ms"
    user = "User:" + secured.OUTSIDER
    acls = [kiel.Acl(user, "all", kind, name, pattern="prefixed") for kind in ("topic", "group")]
    asyncio.run(grant(kafka, acls + [kiel.Acl(user, missing.lower(), "topic", retries, permission="deny")]))
    if missing == "Alter":
        kafka.create_topic(retries, 1)
    fill(kafka, name, [0])
    client = kafka.security.options("SASL_PLAINTEXT", secured.mechanism_of("PLAIN", secured.OUTSIDER))
    options = dict(retry_later_ms=10, retry_topic="{topic}-retry-{delay}", on_failure="skip")
    try:
        with pytest.raises(kiel.AuthorizationError, match="%s.*%s permission" % (retries, missing)):
            process(kafka, name, fail, client=client, **options)
    finally:
        for resource in name, retries:
            admin(kafka, "delete_acls", principal=user, name=resource)
    logbook.allow(retries)
