"""Share groups over SASL_SSL, with exactly the permissions that docs/acls.rst lists."""

import asyncio

import pytest

import kiel
from kiel import Acl
from tests.share.job_queue import JobQueue, next_batch, outcomes
from tests.support import secured
from tests.support.admin_waits import grant
from tests.support.waiting import until

pytestmark = secured.ONLY_LATEST

CONSUME = [("read", "group"), ("describe-configs", "group"), ("read", "topic")]


def run(servers, test, permissions, **configs):
    """Call test(queue, client settings) for a principal with `permissions`: (operation, resource) pairs."""
    queue = JobQueue(servers.bootstrap)
    principal = "User:" + secured.TENANT
    resources = {
        "group": ("group", queue.group),
        "topic": ("topic", queue.topic),
        "dlq": ("topic", "dlq.%s.%s" % (queue.group, queue.topic)),
    }

    async def main():
        async with queue.cleanup:
            await queue.create(**configs)
            await queue.put(range(2))
            await grant(servers, [Acl(principal, operation, *resources[name]) for operation, name in permissions])
            await test(queue, servers.security.options("SASL_SSL", secured.mechanism_of("PLAIN", secured.TENANT)))

    asyncio.run(asyncio.wait_for(main(), 200))


def test_documented_acls_suffice_and_locks_survive_reauthentication(secured_kafka, logbook):
    async def test(queue, settings):
        async def handle(record):
            if record.value == 0:
                raise kiel.Reject("invalid job")
            await asyncio.sleep(1.1 * secured.SESSION_MS / 1000)

        async with kiel.ShareConsumer(group=queue.group, topics=[queue.topic], **settings) as consumer:
            # With its only handler busy, the worker sends the leader nothing until the SASL session has expired.
            processing = consumer.process(handle, concurrency=1)
            await until(lambda: processing.done() or outcomes(consumer).get("accepted") == 2)
        await processing
        assert "failed" not in outcomes(consumer)
        async with kiel.Admin(**settings) as admin:
            assert await admin.reset_offsets(queue.group, queue.topic, to=1) == await admin.committed(queue.group)

    permissions = [*CONSUME, ("create", "dlq"), ("write", "dlq")]
    run(secured_kafka, test, permissions, isolation_level="read_committed")
    logbook.expect("invalid job")


@pytest.mark.parametrize(
    "denied, permissions",
    [
        ("group", [("read", "topic")]),
        ("topic", [("read", "group")]),
        ("topic", [("read", "group"), ("describe", "topic")]),
    ],
)
def test_authorization_error_names_denied_group_or_topic(secured_kafka, denied, permissions):
    async def test(queue, settings):
        async with kiel.ShareConsumer(group=queue.group, topics=[queue.topic], **settings) as consumer:
            with pytest.raises(kiel.AuthorizationError, match=getattr(queue, denied)):
                await next_batch(consumer)

    run(secured_kafka, test, [*permissions, ("describe-configs", "group")], isolation_level="read_committed")


@pytest.mark.parametrize(
    "command, permissions",
    [
        ("kiel acls add", [("read", "group"), ("read", "topic")]),
        ("kiel configs set group .* share.isolation.level=read_committed", CONSUME),
    ],
)
def test_error_gives_the_command_if_a_default_cannot_be_replaced(secured_kafka, command, permissions):
    async def test(queue, settings):
        async with kiel.ShareConsumer(group=queue.group, topics=[queue.topic], **settings) as consumer:
            with pytest.raises(kiel.ConfigurationError, match=command):
                await next_batch(consumer)

    run(secured_kafka, test, permissions)
