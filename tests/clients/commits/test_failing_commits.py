"""Offset commits that keep failing appear in health(), and fail no probe."""

import asyncio
import contextlib
import logging
import re
import time

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from kiel.web import check_health
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import until

DENIED = "TOPIC_AUTHORIZATION_FAILED"


@pytest.fixture
def cluster():
    with EmbeddedCluster() as embedded:
        embedded.create_topic("orders", 1)
        embedded.create_topic("refunds", 1)
        embedded.produce("orders", "book")
        yield embedded


def member(cluster, **options):
    return kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], auto_offset_reset="earliest", **options)


async def consume(consumer):
    with contextlib.suppress(kiel.ClosedError):
        while True:
            await consumer.consume_records()


async def consume_and_commit(consumer):
    with contextlib.suppress(kiel.ClosedError):
        while True:
            if await consumer.consume_records():
                consumer.acknowledge()
                with contextlib.suppress(kiel.AuthorizationError):
                    await consumer.commit_offsets()


async def process(consumer):
    await consumer.process(lambda record: None, on_failure="skip")


@contextlib.asynccontextmanager
async def running(consumer, loop):
    async with consumer:
        task = asyncio.ensure_future(loop(consumer))
        yield consumer
    await task


@pytest.mark.parametrize("loop, autocommit", [(consume, True), (consume_and_commit, False), (process, True)])
def test_entry_lasts_until_a_commit_succeeds(cluster, logbook, loop, autocommit):
    async def scenario():
        async with running(member(cluster, autocommit=autocommit), loop) as consumer:
            await until(lambda: consumer.committed("orders"), accept=lambda found: found == {0: 1})
            cluster.push_errors("offset_commit", [DENIED] * 10000)
            cluster.produce("orders", "pen")
            (entry,) = await until(lambda: consumer.health().get("refused"), interval=0.2)
            assert 5000 <= entry.pop("refused_ms") < 6000
            assert entry == {
                "request": "OffsetCommit",
                "resource": "group billing, topic orders",
                "partitions": [0],
                "error": DENIED,
                "remedy": "Grant Read on the topic",
            }
            await asyncio.sleep(40)
            assert consumer.health()["refused"][0]["refused_ms"] > 45000
            assert [check_health([consumer], probe)["status"] for probe in ("alive", "ready")] == ["ok", "ok"]
            cluster.clear_errors("offset_commit")
            cluster.produce("orders", "ink")
            await until(lambda: "refused" not in consumer.health(), interval=0.2)
            assert (await consumer.committed("orders"))[0] > 1

    asyncio.run(scenario())
    logbook.allow(DENIED)


@pytest.mark.parametrize("error", [DENIED, "REQUEST_TIMED_OUT"])
def test_entry_ends_when_the_partition_is_revoked(cluster, logbook, error):
    async def scenario():
        cluster.push_errors("offset_commit", [error] * 10000)
        async with running(member(cluster), consume) as consumer:
            await until(lambda: "refused" in consumer.health(), interval=0.2)
            consumer.subscribe(["refunds"])
            await until(lambda: "orders" not in consumer.health()["assigned"], 100, interval=0.2)
            assert "refused" not in consumer.health()

    asyncio.run(scenario())
    logbook.expect(error)
    logbook.allow("commit failed before partitions were revoked")


def test_failure_that_the_next_commit_repairs_is_not_reported(cluster, logbook):
    async def scenario():
        cluster.push_errors("offset_commit", [DENIED])
        async with running(member(cluster), consume) as consumer:
            await until(logbook.lines)
            cluster.produce("orders", "pen")
            for _ in range(10):
                assert "refused" not in consumer.health()
                await asyncio.sleep(1)

    asyncio.run(scenario())
    logbook.expect(DENIED)


def test_copied_class_reports_its_commits(cluster, logbook):
    async def scenario():
        consumer = OwnOffsetsConsumer(cluster.brokers, "billing")
        consumer.assigned = {"orders": [0]}
        cluster.push_errors("offset_commit", [DENIED] * 10000)
        async with consumer:
            while "refused" not in consumer.health():
                list(await consumer.consume("orders"))
            cluster.clear_errors("offset_commit")
            await consumer.consume("orders")
            assert "refused" not in consumer.health()

    asyncio.run(scenario())
    (warning,) = logbook.expect("OffsetCommit for group billing, topic orders [0] has been refused")
    assert warning.endswith("Grant Read on the topic")


@pytest.mark.parametrize("loop", [consume, process])
@pytest.mark.parametrize("topics, is_listed", [(re.compile("orders|refunds"), False), (["orders", "refunds"], True)])
def test_denied_topic_is_listed_unless_only_a_pattern_matches_it(cluster, logbook, loop, topics, is_listed):
    async def scenario():
        cluster.push_errors("offset_commit", [DENIED] * 10000)
        # A topic that has delivered a record is always listed.
        consumer = kiel.ManagedConsumer(cluster.brokers, "billing", topics, auto_offset_reset="latest")
        async with running(consumer, loop):
            await asyncio.sleep(8)
            assert ("refused" in consumer.health()) == is_listed

    asyncio.run(scenario())
    logbook.allow(DENIED)


def test_denied_match_is_listed_once_it_has_delivered_records(cluster, logbook):
    async def scenario():
        cluster.push_errors("offset_commit", [DENIED] * 10000)
        consumer = kiel.ManagedConsumer(cluster.brokers, "billing", re.compile(".*s"), auto_offset_reset="earliest")
        async with running(consumer, consume):
            (entry,) = await until(lambda: consumer.health().get("refused"), interval=0.2)
            assert entry["resource"] == "group billing, topic orders"

    asyncio.run(scenario())
    logbook.expect(DENIED)


UNANSWERED = "offset commits have had no response from the coordinator, broker 2"


@pytest.fixture
def two_brokers():
    with EmbeddedCluster(2) as embedded:
        embedded.create_topic("orders", 1)
        embedded.set_leader("orders", 0, 1)
        embedded.set_coordinator("group", "billing", 2)
        embedded.produce("orders", "book")
        yield embedded


def committed(consumer):
    return consumer.health()["partitions"].get("orders", {}).get(0, {}).get("committed")


@pytest.mark.parametrize("fault", ["hang", "disconnect"])
def test_commits_without_a_response_are_reported_until_one_succeeds(two_brokers, logbook, caplog, fault):
    cluster = two_brokers

    async def scenario():
        async with running(member(cluster), consume) as consumer:
            await until(lambda: committed(consumer) == 1)
            if fault == "hang":
                cluster.set_rtt(2, 100000)
            else:
                cluster.push_errors("offset_commit", [cluster.DISCONNECT] * 10000)
            cluster.produce("orders", "pen")
            await asyncio.sleep(4)
            assert "refused" not in consumer.health() and not logbook.lines()
            await asyncio.sleep(5)
            (entry,) = consumer.health()["refused"]
            assert (entry["request"], entry["partitions"]) == ("OffsetCommit", [0])
            assert "coordinator" in entry["remedy"] and "sasl" not in entry["remedy"]
            assert (committed(consumer), consumer.position("orders", 0)) == (1, 2)
            assert check_health([consumer])["status"] == "ok"
            cluster.set_rtt(2, 0)
            cluster.clear_errors("offset_commit")
            await until(lambda: "refused" not in consumer.health(), interval=0.2)
            assert committed(consumer) == 2

    asyncio.run(scenario())
    logbook.allow("requests have waited 5 s")
    assert len(logbook.expect(UNANSWERED)) == 1
    assert caplog.messages.count("group billing: offset commits succeed again") == 1


def test_retriable_error_replaces_the_entry_of_missing_responses(two_brokers, logbook):
    cluster = two_brokers

    async def scenario():
        cluster.push_errors("offset_commit", [cluster.DISCONNECT] * 10000)
        async with running(member(cluster), consume) as consumer:
            await until(lambda: "refused" in consumer.health(), interval=0.2)
            cluster.clear_errors("offset_commit")
            cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 10000)
            await asyncio.sleep(10)
            assert [each["error"] for each in consumer.health()["refused"]] == ["COORDINATOR_LOAD_IN_PROGRESS"]
            cluster.clear_errors("offset_commit")

    asyncio.run(scenario())
    logbook.expect(UNANSWERED)
    logbook.expect("COORDINATOR_LOAD_IN_PROGRESS")


def test_blocked_event_loop_between_two_disconnects_is_no_outage(two_brokers):
    cluster = two_brokers

    async def scenario():
        cluster.track_requests()
        cluster.push_errors("offset_commit", [cluster.DISCONNECT] * 2)
        async with running(member(cluster, session_timeout_ms=30000), consume) as consumer:
            await until(lambda: cluster.requests("offset_commit"))
            await asyncio.sleep(0.02)
            time.sleep(8)
            while committed(consumer) != 1:
                assert "refused" not in consumer.health()
                await asyncio.sleep(0.02)

    asyncio.run(scenario())


def test_debug_line_gives_each_outcome(cluster, caplog):
    async def scenario():
        async with member(cluster, auto_commit_interval_ms=5000) as consumer:
            await until(consumer.consume_records)
            await consumer.wait_until_ready()
            caplog.clear()
            cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"])
            consumer.acknowledge()
            await until(lambda: len(cluster.requests("offset_commit")) > 1)
            await consumer.commit_offsets({"orders": {0: 0}})

    cluster.track_requests()
    asyncio.run(scenario())
    lines = [each.getMessage() for each in caplog.records if each.levelno == logging.DEBUG]
    failed, stored, unsent = [line.partition("commit of ")[2] for line in lines if "commit of " in line]
    assert failed.startswith("orders[0] at 1: ") and "COORDINATOR_LOAD_IN_PROGRESS" in failed
    assert stored == "orders[0] at 0: stored"
    assert unsent == "orders[0] at 1: not sent, because a commit that was requested later has succeeded"
