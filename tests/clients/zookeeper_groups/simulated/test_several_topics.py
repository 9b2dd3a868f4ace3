"""One GroupedConsumer reads busy, idle, unowned and missing topics."""

import asyncio

import pytest

import kiel
from kiel.runtime import clock
from tests.programs import servers
from tests.support.shared_cluster import run
from tests.support.waiting import until


async def in_turn(consumer):
    await consumer.consume("orders")
    await consumer.consume("refunds")


async def in_turn_with_timeout(consumer):
    await consumer.consume("orders", timeout_ms=500)
    await consumer.consume("refunds", timeout_ms=500)


async def gathered(consumer):
    """gather() reads the results in a callback, so only their use shows that they were received."""
    orders, refunds = await asyncio.gather(consumer.consume("orders"), consumer.consume("refunds"))
    return [*orders, *refunds]


async def keeping_up(consumer):
    await consumer.consume("orders", max_records=1000)
    await consumer.consume("refunds")


async def paused(consumer):
    await in_turn(consumer)
    consumer.pause("orders")


async def slow_handler(consumer):
    await in_turn(consumer)
    await asyncio.sleep(3)


async def occasional(consumer):
    await consumer.consume("orders")
    for _ in range(5):
        await consumer.consume("refunds")


def run_rounds(one_round, seconds, other_loops=()):
    async def scenario(shared):
        consumer = await shared.member(*other_loops, max_poll_records=2)
        end = clock.now() + seconds
        while clock.now() < end:
            shared.produce("orders", 1)
            await one_round(consumer)

    run(scenario)


@pytest.mark.parametrize("one_round", [in_turn, in_turn_with_timeout, gathered])
def test_backlog_behind_an_idle_topic_is_reported(logbook, one_round):
    run_rounds(one_round, 25)
    (line,) = logbook.expect("topic orders has a backlog")
    assert "waiting for records of refunds" in line


@pytest.mark.parametrize("one_round", [keeping_up, paused, slow_handler, occasional])
def test_other_loops_get_no_starvation_warning(logbook, one_round):
    run_rounds(one_round, 50)
    assert logbook.lines() == []


def test_loop_that_is_always_one_round_behind_gets_no_starvation_warning(logbook):
    async def scenario(shared):
        consumer = await shared.member(topics=["views", "refunds"], auto_offset_reset="earliest")
        for _ in range(50):
            shared.produce("views", 1)
            await consumer.consume("refunds")
            await consumer.consume("views", max_records=1)

    run(scenario)
    assert logbook.lines() == []


def test_slow_loop_beside_an_idle_loop_gets_no_starvation_warning(logbook):
    async def one_round(consumer):
        await consumer.consume("orders")
        await asyncio.sleep(0.9)

    run_rounds(one_round, 50, other_loops=["refunds"])
    assert logbook.lines() == []


@pytest.mark.parametrize("is_first_call", [False, True])
def test_only_the_first_call_for_an_unowned_topic_waits_for_a_later_rebalance(is_first_call):
    async def scenario(shared):
        topics = ["orders", "views"]
        first = await shared.member(topics=topics, auto_offset_reset="latest", client_id="a")
        second = await shared.member(topics=topics, auto_offset_reset="latest", client_id="c")
        await asyncio.sleep(5)
        assert second.allocation == {"orders": [1, 3]}
        if not is_first_call:
            await second.consume("views")
        shared.produce("orders", 1)
        await asyncio.sleep(1)
        assert await first.consume("orders") == [1, 1]
        # `second` awaits a partition whose batch `first` has not finished.
        joining = asyncio.ensure_future(shared.member(topics=["orders"], client_id="b"))
        await until(lambda: not second.health()["is_member"])
        await asyncio.sleep(2)
        began = clock.now()
        assert await second.consume("views") == []
        assert (clock.now() - began > 1.1) == is_first_call
        first.acknowledge()
        await joining

    run(scenario)


def test_repeated_call_waits_for_a_partition_that_is_moving_to_this_member():
    async def scenario(shared):
        settings = dict(topics=["views"], auto_offset_reset="earliest", max_poll_records=1)
        shared.produce("views", 1)
        owner = await shared.member(client_id="a", **settings)
        standby = await shared.member(client_id="b", **dict(settings, topics=["orders", "views"]))
        assert await owner.consume("views") == [0]
        assert await standby.consume("views") == []
        owner.acknowledge()
        owner.pre_rebalance_callback = lambda *_: asyncio.sleep(3)
        owner.subscribe(["clicks"])
        await asyncio.sleep(0.5)
        assert await standby.consume("views") == [1]

    run(scenario)


def test_first_call_waits_for_an_eager_rebalance():
    def member():
        settings = dict(auto_offset_reset="earliest", heartbeat_interval_ms=500, max_poll_records=1)
        return kiel.ManagedConsumer(servers.BROKERS, servers.GROUP, ["orders"], **settings)

    async def scenario(shared):
        shared.produce("orders", 1)
        async with member() as busy, member() as starting:
            await asyncio.sleep(10)
            assert await busy.consume("orders")
            third = member()
            joining = third.connect()
            await asyncio.sleep(3)
            asyncio.get_running_loop().call_later(2, busy.acknowledge)
            batch = await starting.consume("orders")
            await joining
            await third.close()
        assert batch

    run(scenario)


@pytest.mark.parametrize("protocol", ["classic", "consumer", "zookeeper"])
def test_call_that_rejoins_the_group_waits_for_its_assignment(logbook, protocol):
    async def scenario(shared):
        settings = dict(topics=["views"], max_wait_time=1, max_poll_interval_ms=60000, auto_offset_reset="earliest")
        if protocol == "zookeeper":
            consumer = kiel.GroupedConsumer(servers.BROKERS, servers.GROUP, servers.ZK_HOSTS, **settings)
        else:
            consumer = kiel.ManagedConsumer(servers.BROKERS, servers.GROUP, group_protocol=protocol, **settings)
        async with consumer:
            assert await consumer.consume("views") == [0]
            consumer.acknowledge()
            await asyncio.sleep(70)
            shared.produce("views", 1)
            assert await consumer.consume("views") == [1]

    run(scenario)
    logbook.expect("left the group")
    logbook.allow("nobody seems to be reading")


def test_named_topic_is_found_soon_after_it_is_created_or_recreated(logbook):
    async def poll(consumer, seconds):
        values = []
        end = clock.now() + seconds
        while clock.now() < end:
            try:
                values += await consumer.consume("late")
            except kiel.UnknownTopicError:
                assert not values
        return values

    async def scenario(shared):
        consumer = await shared.member("orders")
        for number in (1, 2):
            assert await poll(consumer, 45) == []
            assert "late" not in shared.cluster.state.topics
            shared.cluster.create_topic("late", 1)
            shared.produce("late", number)
            assert await poll(consumer, 4) == [number]
            shared.cluster.delete_topic("late")

    run(scenario)
    logbook.expect("topic late was not found")


def test_lookup_of_a_forbidden_topic_raises_nothing(logbook):
    async def scenario(shared):
        shared.deny("secrets", "metadata")
        consumer = await shared.member("orders")
        assert await consumer.consume("secrets", timeout_ms=10000) == []

    run(scenario)
    logbook.expect("topic secrets was not found")
