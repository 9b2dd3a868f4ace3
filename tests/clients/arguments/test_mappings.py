"""Wherever kiel takes a dict, it takes any Mapping."""

import collections
import json
import ssl
import types

import pytest

import kiel
from kiel import sasl
from kiel.net.certificates import contexts
from kiel.sasl.oauth import extension_names
from kiel.serde.record_serialization import to_json
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test

pytestmark = pytest.mark.parametrize("mapping", [frozendict, types.MappingProxyType, collections.UserDict])


@pytest.mark.parametrize("fields", [{"b": 1, "a": 2}, {10: 1, 2: 2}, {"a": 1, 2: 2}])
def test_default_serializer_writes_it_like_a_dict(mapping, fields):
    assert to_json(mapping({"inner": [mapping(fields)]})) == to_json({"inner": [fields]})


def test_default_serializer_refuses_duplicate_names(mapping):
    with pytest.raises(ValueError, match="same name"):
        to_json(mapping({1: 1, "1": 2}))


def test_security_settings(mapping):
    assert contexts.context("ssl_options", mapping({"check_hostname": False})).verify_mode == ssl.CERT_REQUIRED
    mechanism = sasl.OAuthBearer(lambda: "token", extensions=mapping({"cluster": "a"}))
    assert list(extension_names(mechanism)) == ["cluster"]


@pytest.mark.embedded
@async_test
async def test_arguments_of_clients(mapping):
    with EmbeddedCluster(configs=mapping({"group.initial.rebalance.delay.ms": 0})) as cluster:
        cluster.create_topic("orders", 1, configs=mapping({"retention.ms": -1}))
        async with kiel.Producer(cluster.brokers, serializer=mapping({"orders": json.dumps})) as producer:
            for number in range(3):
                await producer.produce("orders", number, headers=mapping({"by": b"ann"}))
        async with kiel.SingleConsumer(cluster.brokers, partitions=mapping({"orders": [0]})) as consumer:
            records = consumer.records("orders", consumer.BEGINNING, mapping({0: 2}))
            assert [(each.value, each.headers) async for each in records] == [(n, [("by", b"ann")]) for n in range(2)]
        async with kiel.ManagedConsumer(cluster.brokers, "billing", topics=["orders"]) as consumer:
            consumer.stop_at("orders", mapping({0: 2}))
            assert [each.value async for each in consumer.records("orders")] == [0, 1]
        async with kiel.ManagedConsumer(cluster.brokers, "billing", topics=["orders"], autocommit=False) as consumer:
            assert await consumer.consume("orders") == [2]
            await consumer.commit_offsets(offsets=mapping({"orders": mapping({0: 1})}))
        async with kiel.Admin(cluster.brokers) as admin:
            assert await admin.committed("billing") == {"orders": {0: 1}}
            await admin.set_offsets("billing", mapping({"orders": mapping({0: 3})}))
            assert await admin.committed("billing") == {"orders": {0: 3}}
            await admin.alter_configs("topic", mapping({"orders": mapping({"retention.ms": 5000000})}))
            found = await admin.describe_configs("topic", "orders", ["retention.ms"])
            assert found["orders"]["retention.ms"].value == "5000000"
