"""Every import path of a class names the same type. Type-checked in strict mode and never run."""

from typing import assert_type

import kiel
import kiel.clients
import kiel.sasl
import kiel.testing
from kiel.clients.admin import Admin
from kiel.clients.client import Client
from kiel.clients.consumer import BaseConsumer
from kiel.clients.offsets import OffsetAndTimestamp
from kiel.sasl import gssapi, mechanism, msk_iam, oauth, plain, scram
from kiel.testing import embedded
from kiel.zookeeper import allocator

assert_type(kiel.clients.Producer("localhost"), kiel.Producer)
assert_type(kiel.clients.SingleConsumer("localhost", deserializer=int), kiel.SingleConsumer[int])
assert_type(kiel.clients.ManagedConsumer("localhost", "billing", deserializer=int), kiel.ManagedConsumer[int])
assert_type(kiel.clients.GroupedConsumer("localhost", "billing", "localhost", int), kiel.GroupedConsumer[int])
assert_type(Admin("localhost"), kiel.Admin)
assert_type(allocator.PartitionAllocator("localhost", "billing", "a", kiel.steady_allocator), kiel.PartitionAllocator)
assert_type(kiel.naive_allocator(["a"], ["numbers:0"]), dict[str, dict[str, list[int]]])
assert_type(mechanism.Mechanism(), kiel.sasl.Mechanism)
assert_type(plain.Plain("app", "secret"), kiel.sasl.Plain)
assert_type(scram.Scram("app", "secret"), kiel.sasl.Scram)
assert_type(oauth.OAuthBearer(lambda: "token"), kiel.sasl.OAuthBearer)
assert_type(gssapi.GSSAPI(), kiel.sasl.GSSAPI)
assert_type(msk_iam.MskIam(), kiel.sasl.MskIam)
scram.Scram("app", "secret", "SCRAM-MD5")  # type: ignore[arg-type]

with embedded.EmbeddedCluster() as cluster:
    assert_type(cluster, kiel.testing.EmbeddedCluster)
    assert_type(cluster.requests()[0], kiel.testing.SeenRequest)
    assert_type(cluster.requests()[0].api, str)
    assert_type(cluster.records("numbers", {"numbers": int})[0].offset, int)
    cluster.values("numbers", isolation_level="committed")  # type: ignore[arg-type]

consumers: list[BaseConsumer] = [kiel.SingleConsumer("localhost"), kiel.ManagedConsumer("localhost", "billing")]
clients: list[Client] = [*consumers, kiel.Producer("localhost"), Admin("localhost"), kiel.ShareConsumer("a", "b")]


class Numbers(BaseConsumer[int]):
    def __init__(self) -> None:
        super().__init__("localhost", int, client_id="numbers")


async def results(producer: kiel.Producer, member: kiel.ManagedConsumer[int, str], table: kiel.Table[str, int]) -> None:
    found = (await Numbers().offsets_for_times({"numbers": {0: 0}}))["numbers"][0]
    assert found is not None
    assert_type(found, OffsetAndTimestamp)
    assert_type(found.offset, int)
    assert_type(table.get("first", 0), int)
    async with producer.transaction(member) as transaction:
        assert_type(await transaction.produce("numbers", 1), kiel.RecordMetadata)
        assert_type(await transaction.produce_many("numbers", [1]), int)
        await transaction.send_offsets(member)
        await transaction.send_offsets("numbers")  # type: ignore[arg-type]
