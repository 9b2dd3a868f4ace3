"""A ShareConsumer replaces the broker's unsafe defaults before it joins, and keeps the group's own configs."""

import asyncio

import pytest

import kiel
from kiel.share.group_configs import DEFAULT_SOURCE, SAFE_VALUES
from tests.share.job_queue import ALL_BACKENDS, collect, scenario
from tests.support.waiting import until

RESET = "share.auto.offset.reset"
ISOLATION = "share.isolation.level"
KAFKA_DEFAULTS = {RESET: "latest", ISOLATION: "read_uncommitted"}


async def configs(queue):
    """Return the two configs, as far as they are set on the group."""
    found = await queue.admin.describe_configs("group", queue.group, list(SAFE_VALUES))
    return {name: each.value for name, each in found[queue.group].items() if each.source == "group"}


async def configure(queue, values):
    await queue.admin.alter_configs("group", {queue.group: dict.fromkeys(SAFE_VALUES) | values})
    await until(lambda: configs(queue), accept=lambda found: found == values)


def reporting_defaults(values):
    """Return a proxy hook for a broker that reports these configs as its defaults."""

    async def hook(request, forward):
        response = await forward()
        for config in response.results[0].configs:
            if config.name in values:
                config.value, config.config_source = values[config.name], DEFAULT_SOURCE
        return response

    return hook


@scenario(ALL_BACKENDS)
async def test_new_group_receives_waiting_records_and_no_aborted_one(queue):
    await configure(queue, {})
    await queue.put([0])
    async with kiel.Producer(queue.brokers, transactional_id=queue.group) as producer:
        transaction = await producer.transaction().begin()
        await transaction.produce(queue.topic, 1)
        await transaction.abort()
    await queue.put([2])
    assert await collect(await queue.consumer(), 2) == [(0, 1), (2, 1)]
    assert await configs(queue) == SAFE_VALUES


@pytest.mark.parametrize("explicit", [{RESET: "latest"}, {ISOLATION: "read_uncommitted"}])
@scenario()
async def test_explicit_config_stays_even_if_it_equals_the_default(queue, explicit):
    await configure(queue, explicit)
    await (await queue.consumer()).wait_until_ready()
    assert await configs(queue) == SAFE_VALUES | explicit


@scenario()
async def test_without_alter_permission_the_error_gives_the_command(queue):
    await configure(queue, {})
    await queue.put([0])
    queue.cluster.push_errors("incremental_alter_configs", ["GROUP_AUTHORIZATION_FAILED"])
    consumer = await queue.consumer()
    command = f"`kiel configs set group {queue.group} {RESET}=earliest {ISOLATION}=read_committed`"
    with pytest.raises(kiel.ConfigurationError, match=command):
        await consumer.consume()
    assert not consumer.health()["is_member"]
    await configure(queue, SAFE_VALUES)
    # A configured group needs no such permission.
    queue.cluster.push_errors("incremental_alter_configs", ["GROUP_AUTHORIZATION_FAILED"] * 100)
    assert await collect(consumer, 1) == [(0, 1)]


@pytest.mark.parametrize(
    "call", [lambda each: each.consume(), lambda each: each.wait_until_ready(), lambda each: each.process(print)]
)
@scenario()
async def test_without_describe_permission_every_call_raises(queue, call, logbook):
    queue.cluster.push_errors("describe_configs", ["GROUP_AUTHORIZATION_FAILED"] * 100)
    consumer = await queue.consumer()
    with pytest.raises(kiel.ConfigurationError, match="kiel acls add .* describe-configs .* --name " + queue.group):
        await call(consumer)
    logbook.allow("cannot check share.auto.offset.reset")


@scenario()
async def test_retriable_error_of_the_change_is_retried(queue):
    await configure(queue, {})
    await queue.put([0])
    queue.cluster.push_errors("incremental_alter_configs", ["REQUEST_TIMED_OUT"] * 2)
    assert await collect(await queue.consumer(), 1) == [(0, 1)]


@scenario(brokers=3)
async def test_member_joins_only_when_every_broker_has_the_configs(queue):
    await configure(queue, {})
    await queue.put([0])
    proxy = await queue.proxy(2)
    proxy.hooks["describe_configs"] = reporting_defaults(KAFKA_DEFAULTS)
    consumer = await queue.consumer(address_map=proxy.address_map)
    await until(lambda: configs(queue))
    await asyncio.sleep(3)
    assert not consumer.health()["is_member"]
    proxy.hooks.clear()
    assert await collect(consumer, 1) == [(0, 1)]


@scenario()
async def test_safe_broker_defaults_need_no_change(queue):
    await queue.put([0])
    queue.cluster.push_errors("incremental_alter_configs", ["POLICY_VIOLATION"] * 100)
    proxy = await queue.proxy()
    proxy.hooks["describe_configs"] = reporting_defaults(SAFE_VALUES)
    assert await collect(await queue.consumer(address_map=proxy.address_map), 1) == [(0, 1)]


@scenario()
async def test_broker_that_does_not_apply_the_configs_is_reported(queue, logbook):
    await queue.put([0])
    proxy = await queue.proxy()
    proxy.hooks["describe_configs"] = reporting_defaults(KAFKA_DEFAULTS)
    consumer = await queue.consumer(address_map=proxy.address_map, api_timeout_ms=2000)
    await asyncio.sleep(10)
    assert not consumer.health()["is_member"]
    assert len(logbook.expect("a broker has not applied the group's configs")) == 1
    proxy.hooks.clear()
    assert await collect(consumer, 1) == [(0, 1)]


@scenario()
async def test_broker_without_group_configs_is_joined_with_a_warning(queue, logbook):
    await queue.put([0])
    queue.cluster.push_errors("describe_configs", ["INVALID_REQUEST"] * 100)
    assert await collect(await queue.consumer(), 1) == [(0, 1)]
    logbook.expect("the broker does not describe group configs")
