"""``kiel transactions find-hanging`` and ``abort``, and their Admin calls."""

import asyncio
import json
import time

import pytest

import kiel
from kiel.protocol.coordinator import TRANSACTION, GroupCoordinatorRequest
from kiel.protocol.end_txn import EndTxnRequest
from kiel.testing import EmbeddedCluster
from tests.support.commands import printed_commands
from tests.support.hanging_transactions import VERIFICATION, without_verification, write_in_transaction
from tests.support.waiting import block_until
from tests.testing.scenarios.raw_requests import initialize, repeat
from tests.testing.wire import Wire, batch_of

pytestmark = pytest.mark.slow

TOPIC = "cli-hanging"


@pytest.fixture
def embedded():
    with EmbeddedCluster(configs={VERIFICATION: False}) as cluster:
        cluster.create_topic(TOPIC, 2)
        yield cluster


@pytest.fixture(params=[pytest.param(name, marks=getattr(pytest.mark, name)) for name in ("embedded", "kafka")])
def address(request):
    cluster = request.getfixturevalue(request.param)
    if request.param == "embedded":
        yield cluster.brokers[0]
        return
    cluster.create_topic(TOPIC, 2)
    with without_verification(cluster.bootstrap):
        yield cluster.bootstrap[0]


def call(address, method, *arguments, admin_class=kiel.Admin, **options):
    async def main():
        async with admin_class(address) as admin:
            return await getattr(admin, method)(*arguments, **options)

    return asyncio.run(main())


def last_stable_offset(address):
    async def main():
        async with kiel.SingleConsumer(address) as consumer:
            await consumer.seek_to_end(TOPIC)
            return consumer.position(TOPIC, 0)

    return asyncio.run(main())


def commit(wire, producer):
    assert not repeat(lambda: wire.ask(EndTxnRequest(committed=True, **producer), 5)).error_code


def test_abort_of_hanging_transaction_unblocks_consumers_and_spares_a_healthy_one(address, kiel_cli):
    def run(line):
        return kiel_cli(None, "-b", address, *line.split())

    def committed_values(partition):
        return run("consume %s -e -p %d" % (TOPIC, partition))[1].splitlines()

    find = "transactions find-hanging --topic " + TOPIC
    abort = "transactions abort --topic %s " % TOPIC
    with Wire(address) as wire:
        repeat(lambda: wire.ask(GroupCoordinatorRequest(coordinator_key="cli", key_type=TRANSACTION), 2))
        late, healthy = initialize(wire, "cli-late"), initialize(wire, "cli-healthy")
        # The healthy transaction is open on partition 1, and its record is as old as the others.
        write_in_transaction(wire, TOPIC, healthy, 1, version=12)
        assert run(find + " --json")[:2] == (0, "{}\n")
        # The coordinator knows the first producer, but not its partition. The second producer's id has expired.
        write_in_transaction(wire, TOPIC, late)
        write_in_transaction(wire, TOPIC, dict(late, producer_id=10**9), timestamp=int(time.time() * 1000))
        wire.produce(TOPIC, batch_of(b"blocked"))
        assert last_stable_offset(address) == 0

        (found,) = json.loads(run(find + " --json")[1])[TOPIC]["0"]
        assert (found["producer_id"], found["start_offset"]) == (late["producer_id"], 0)
        assert found["transactional_id"] == "cli-late"
        assert "no hanging transactions older than 15 minutes" in run(find + " -p 1")[2]
        status, out, err = run("transactions find-hanging --broker-id 1 --max-transaction-timeout 0")
        assert status == 0 and [line.split()[:3] for line in out.splitlines()[1:]] == [[TOPIC, "0", n] for n in "01"]

        for line, problem in (
            ("-p 0 --start-offset 0", "pass --yes"),
            ("-p 0 --start-offset 2 --yes", "hanging transactions: 0, 1"),
            ("-p 1 --start-offset 0 --yes", "no hanging transaction"),
            ("-p 2 --start-offset 0 --yes", "no partitions [2]"),
        ):
            result = run(abort + line)
            assert result[:2] == (1, "") and problem in result[2]
        for offset, problem in (0, "is not hanging"), (5, "open transactions: 0"):
            with pytest.raises(kiel.UsageError, match=problem):
                call(address, "abort_transaction", TOPIC, 1, offset)
        assert last_stable_offset(address) == 0

        for offset, words in enumerate(printed_commands(err, "To abort")):
            assert json.loads(run(" ".join(words) + " --yes --json")[1])["aborted"]["start_offset"] == offset
        block_until(lambda: committed_values(0) == ["blocked"], interval=0.2)
        assert call(address, "find_hanging_transactions", max_transaction_timeout_ms=0) == {}
        commit(wire, healthy)
        block_until(lambda: committed_values(1) == ['"in transaction"'], interval=0.2)


@pytest.mark.embedded
def test_transaction_that_commits_during_the_search_is_not_reported(embedded):
    with Wire(embedded.brokers[0]) as wire:
        producer = initialize(wire, "healthy")
        write_in_transaction(wire, TOPIC, producer, version=12)

        class CommittingAdmin(kiel.Admin):
            def handle_list_transactions_response(self, response):
                commit(wire, producer)
                return super().handle_list_transactions_response(response)

        assert call(embedded.brokers, "find_hanging_transactions", admin_class=CommittingAdmin) == {}
    assert embedded.values(TOPIC) == ["in transaction"]


@pytest.mark.embedded
def test_failures_are_raised_and_other_partitions_are_still_reported(embedded, kiel_cli):
    address = embedded.brokers[0]
    with Wire(address) as wire:
        write_in_transaction(wire, TOPIC, dict(transactional_id="expired", producer_id=7, producer_epoch=0))
    status, out, err = kiel_cli(
        None, "-b", address, *f"transactions find-hanging --topic {TOPIC} --topic a/b --json".split()
    )
    assert status == 1 and list(json.loads(out)[TOPIC]) == ["0"] and "a/b" in err
    with pytest.raises(kiel.KielError, match="no broker 9"):
        call(address, "find_hanging_transactions", broker=9)
    for api, error, message in (
        ("describe_transactions", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", "Describe on all transactional ids"),
        ("write_txn_markers", "CLUSTER_AUTHORIZATION_FAILED", TOPIC),
    ):
        embedded.push_errors(api, [error])
        with pytest.raises(kiel.AuthorizationError, match=message):
            call(address, "abort_transaction", TOPIC, 0, 0)
    embedded.push_errors("write_txn_markers", ["NOT_LEADER_OR_FOLLOWER"])
    assert call(address, "abort_transaction", TOPIC, 0, 0) == (7, 0, -1, 0, 1000, None)
    assert call(address, "find_hanging_transactions") == {}
