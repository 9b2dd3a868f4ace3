"""consume_until_closed() handles the dead letters of ``kiel replay`` as their original records."""

import asyncio
import contextlib
import re

import pytest

import kiel
from kiel.cli.commands.records import replay_readers
from kiel.handlers.loop import replay_discovery
from kiel.handlers.process import retry_consumer
from kiel.web import check_health
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, connected, consumer_of, member_of
from tests.support.replays import replay
from tests.support.waiting import until

DLQ = "dlq.g.t"
REPLAYS = "retry.g.t.0s"
VALUES = ["a", "bad1", "bad2", "b"]
FAILED = "t[0] at offset 1 (replayed as retry.g.t.0s[0] at offset 0)"


class Service:
    """Rejects the "bad" values until ``fix``. Afterwards it awaits ``step(record)`` for them."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.step = None
        self.rejected = []
        self.calls = []
        self.finished = []

    async def handle(self, record):
        self.calls.append(record.value)
        if record.value.startswith("bad"):
            if self.step is None:
                self.rejected.append(record)
                raise kiel.Reject("a bug")
            await self.step(record)
        self.finished.append(record)

    async def start(self, loop_options=None, **settings):
        self.consumer = await member_of(self.cluster, **settings)
        self.start_loop(**loop_options or {})
        await until(lambda: self.values)
        await until(lambda: self.consumer.acknowledged.get("t") == {0: len(VALUES)})

    def start_loop(self, handler=None, **options):
        self.loop = kiel.consume_until_closed(self.consumer, "t", handler or self.handle, records=True, **options)

    async def fix(self, step=lambda record: asyncio.sleep(0), topic=DLQ):
        self.step = step
        self.calls.clear()
        await replay(self.cluster.brokers, topic)

    @property
    def values(self):
        return [each.value for each in self.finished]

    async def committed(self):
        async with kiel.Admin(self.cluster.brokers) as admin:
            return {topic: offsets[0] for topic, offsets in (await admin.committed(GROUP)).items()}

    async def stop(self):
        await self.consumer.close()
        await self.loop


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(replay_discovery, "CHECK_SECONDS", 0.2)
    monkeypatch.setattr(retry_consumer, "CHECK_SECONDS", 0.2)


@pytest.fixture
def impatient_command(monkeypatch):
    monkeypatch.setattr(replay_readers, "WAIT_SECONDS", 3)


@pytest.fixture
def service(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.create_topic("out", 1)
    for value in VALUES:
        kiel_cluster.produce("t", value, key="k", headers={"trace": "7"}, timestamp=1000)
    yield Service(kiel_cluster)
    logbook.allow("dead-letter topic")


async def fail(record):
    raise KeyError("id")


def next_offset(record):
    return {record.topic: {record.partition: record.offset + 1}}


@async_test
async def test_handler_gets_the_original_record_once(service):
    await service.start()
    await service.fix()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.fix()
    await service.stop()
    assert service.finished[2:] == service.rejected
    assert await service.committed() == {"t": 4, REPLAYS: 2}


@async_test
async def test_replay_does_not_block_an_event_loop_with_eager_tasks(service):
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    await service.start()
    await service.fix()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.finished[2:] == service.rejected


@async_test
async def test_original_record_restores_a_dead_letter(service):
    await service.start()
    await service.stop()
    assert [kiel.original_record(each) for each in service.cluster.records(DLQ)] == service.rejected
    with pytest.raises(ValueError, match="not a dead letter"):
        kiel.original_record(service.rejected[0])


@async_test
async def test_record_that_is_rejected_again_keeps_its_origin(service):
    await service.start()
    await replay(service.cluster.brokers, DLQ)
    await service.cluster.caught_up(GROUP, REPLAYS)
    assert service.consumer.metrics()["dead_lettered"] == {"t": 4}
    await service.stop()
    assert [kiel.original_record(each).offset for each in service.cluster.records(DLQ)] == [1, 2, 1, 2]


@async_test
async def test_healthy_loop_looks_for_replays_once(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", "a")
    service = Service(kiel_cluster)
    service.consumer = await member_of(kiel_cluster)
    service.start_loop()
    await kiel_cluster.caught_up(GROUP, "t")
    await asyncio.sleep(1)
    kiel_cluster.track_requests()
    await asyncio.sleep(1)
    assert kiel_cluster.requests("metadata") == []
    await service.stop()


# -- the turn


@async_test
async def test_live_records_wait_for_the_replayed_call(service):
    release = asyncio.Event()
    await service.start()
    await service.fix(lambda record: release.wait())
    await until(lambda: service.calls)
    service.cluster.produce("t", "live")
    await asyncio.sleep(1)
    assert service.calls == ["bad1"]
    release.set()
    await until(lambda: len(service.finished) == 5)
    await service.stop()
    assert service.calls == ["bad1", "live", "bad2"]


@async_test
async def test_pause_covers_a_batch_that_waits_for_its_turn(service):
    release = asyncio.Event()
    await service.start()
    await service.fix(lambda record: release.wait())
    await until(lambda: service.calls)
    service.cluster.produce("t", "live")
    await until(lambda: service.consumer.position("t", 0) == 5)
    service.consumer.pause("t")
    release.set()
    await asyncio.sleep(1)
    assert service.calls == ["bad1"]
    service.consumer.resume("t")
    await until(lambda: len(service.finished) == 5)
    await service.stop()
    assert sorted(service.calls) == ["bad1", "bad2", "live"]


@async_test
async def test_shutdown_finishes_and_commits_the_replayed_call(service):
    await service.start()
    await service.fix(lambda record: asyncio.sleep(3))
    await until(lambda: service.calls)
    await kiel.shut_down(service.consumer, service.loop)
    assert service.values == ["a", "b", "bad1"]
    assert await service.committed() == {"t": 4, REPLAYS: 1}


@async_test
async def test_revocation_waits_for_the_replayed_call(service):
    finished_before = []
    await service.start(
        membership_protocol=kiel.RangeProtocol,
        pre_rebalance_callback=lambda *_: finished_before.append(service.values),
    )
    await service.fix(lambda record: asyncio.sleep(3))
    await until(lambda: service.calls)
    other = await member_of(service.cluster, membership_protocol=kiel.RangeProtocol)
    other_loop = kiel.consume_until_closed(other, "t", service.handle, records=True)
    await service.cluster.caught_up(GROUP, REPLAYS)
    await asyncio.gather(other.close(), other_loop, service.stop())
    assert finished_before[0] == ["a", "b", "bad1"]
    assert service.calls == ["bad1", "bad2"]


@pytest.mark.parametrize("is_abandoned", [False, True])
@async_test
async def test_group_pause_waits_for_the_replayed_call(service, logbook, is_abandoned):
    """kiel cannot cancel the Future that the handler returns."""
    work = asyncio.get_running_loop().create_future()

    def handle(record):
        service.calls.append(record.value)
        return work

    await service.start(rebalance_drain_ms=100)
    service.loop.cancel()
    service.start_loop(handle)
    await service.fix()
    await until(lambda: service.calls)
    if is_abandoned:
        service.loop.cancel()
        service.start_loop(lambda record: None)
    async with kiel.Admin(service.cluster.brokers) as admin:
        pausing = asyncio.ensure_future(admin.pause_group(GROUP))
        await until(lambda: any("the pause has waited" in each for each in logbook.lines()), 60)
        assert not pausing.done()
        work.set_result(None)
        await pausing
    await service.stop()
    assert service.calls == ["bad1"]
    logbook.expect("the pause has waited")
    logbook.expect("group g is paused")


@pytest.mark.parametrize("autocommit", [True, False])
@async_test
async def test_next_loop_repeats_no_finished_replay(service, autocommit):
    await service.start(autocommit=autocommit, auto_commit_interval_ms=60000)
    await service.fix(lambda record: asyncio.sleep(0 if record.value == "bad1" else 1))
    await until(lambda: "bad2" in service.calls)
    service.loop.cancel()
    await service.consumer.commit_offsets()
    assert (await service.committed())[REPLAYS] == 1
    service.start_loop()
    await until(lambda: len(service.finished) == 4)
    await service.stop()
    assert service.calls == ["bad1", "bad2", "bad2"]


@async_test
async def test_process_continues_after_a_cancelled_loop(service):
    await service.start()
    await service.fix(lambda record: asyncio.sleep(0 if record.value == "bad1" else 1))
    await until(lambda: "bad2" in service.calls)
    service.loop.cancel()
    await service.consumer.commit_offsets()
    service.loop = service.consumer.process(service.handle)
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.values == ["a", "b", "bad1", "bad2"]


# -- the application's own calls


@pytest.mark.parametrize("is_worker", [False, True])
@async_test
async def test_explicit_offset_does_not_rewind_the_source(service, is_worker):
    await service.start(autocommit=False)
    await service.consumer.commit_offsets()
    if is_worker:
        await service.fix()
        await until(lambda: len(service.finished) == 4)
        await asyncio.sleep(1)
        # A timer may commit the same offset again.
        for record, expected in (service.finished[2], 1), (service.finished[2], 1), (service.finished[3], 2):
            await service.consumer.commit_offsets(next_offset(record))
            assert await service.committed() == {"t": 4, REPLAYS: expected}
    else:
        await service.fix(lambda record: service.consumer.commit_offsets(next_offset(record)))
        await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert await service.committed() == {"t": 4, REPLAYS: 2}


@pytest.mark.parametrize("has_failed", [False, True])
@async_test
async def test_offset_of_an_unfinished_call_does_not_rewind_the_source(service, logbook, has_failed):
    """The call has passed its record to a worker, and then fails or is abandoned."""
    queued = []

    def hand_over(record):
        queued.append(record)
        if has_failed:
            raise kiel.Retry(after_ms=60000)
        return asyncio.get_running_loop().create_future()

    await service.start(autocommit=False)
    await service.consumer.commit_offsets()
    service.loop.cancel()
    service.start_loop(hand_over)
    await service.fix()
    await until(lambda: queued)
    if not has_failed:
        service.loop.cancel()
    await asyncio.sleep(1)
    await service.consumer.commit_offsets(next_offset(queued[0]))
    await service.consumer.close()
    assert await service.committed() == {"t": 4, REPLAYS: 1}
    logbook.allow("the handler failed for " + FAILED)


@async_test
async def test_live_offset_does_not_commit_an_unfinished_replay(kiel_cluster, logbook):
    """The dead letter is the partition's last record, so both have the same next offset."""
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", "bad")
    service = Service(kiel_cluster)
    service.consumer = await member_of(kiel_cluster, autocommit=False)
    service.start_loop()
    await until(lambda: service.consumer.acknowledged.get("t") == {0: 1})
    await service.fix(lambda record: asyncio.Event().wait())
    await until(lambda: service.calls)
    await service.consumer.commit_offsets(service.consumer.committable_offsets)
    await service.stop()
    assert await service.committed() == {"t": 1, REPLAYS: 0}
    logbook.expect("dead-letter topic")


@async_test
async def test_position_after_a_restart_does_not_commit_a_failing_replay(kiel_cluster, logbook):
    """The new member has acknowledged nothing, and its position follows the dead letter."""
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", "bad")
    service = Service(kiel_cluster)
    service.consumer = await member_of(kiel_cluster)
    service.start_loop()
    await kiel_cluster.caught_up(GROUP, "t")
    await service.stop()
    service.consumer = await member_of(kiel_cluster, autocommit=False)
    service.start_loop()
    await service.fix(fail)
    await until(lambda: len(service.calls) >= 2)
    await service.consumer.commit_offsets({"t": {0: service.consumer.position("t", 0)}})
    await service.stop()
    assert await service.committed() == {"t": 1, REPLAYS: 0}
    logbook.expect("dead-letter topic")
    logbook.expect("the handler failed for")


@async_test
async def test_worker_acknowledges_a_replayed_batch(service):
    batches = asyncio.Queue()

    async def hand_over(records):
        finished = asyncio.Event()
        batches.put_nowait(finished)
        await finished.wait()

    await service.start(autocommit=False)
    service.loop.cancel()
    service.start_loop(hand_over, batch=True)
    await service.fix()
    await batches.get()
    await asyncio.sleep(1)
    await service.consumer.commit_offsets()
    assert (await service.committed())[REPLAYS] == 0
    service.consumer.acknowledge("t")
    await service.consumer.commit_offsets()
    assert (await service.committed())[REPLAYS] > 0
    await service.stop()


@pytest.mark.parametrize("action, calls", [("seek past", 1), ("seek to", 2), ("give_back", 2)])
@async_test
async def test_handler_moves_the_replay_instead_of_the_source(service, action, calls):
    async def move(record):
        if service.calls != ["bad1"]:
            return
        if action == "give_back":
            service.consumer.give_back("t")
        else:
            service.consumer.seek("t", 0, record.offset + (action == "seek past"))

    await service.start()
    await service.fix(move)
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.calls == ["bad1"] * calls + ["bad2"]
    assert await service.committed() == {"t": 4, REPLAYS: 2}


# -- transactions


@async_test
async def test_transaction_commits_the_replay_with_its_output(service, logbook):
    async def copy(record):
        async with producer.transaction(service.consumer) as transaction:
            await transaction.produce("out", record.value)
            if service.calls == ["bad1", "bad2"]:
                raise KeyError("id")

    await service.start(autocommit=False)
    async with kiel.Producer(service.cluster.brokers, transactional_id="copier") as producer:
        await service.fix(copy)
        await service.cluster.caught_up(GROUP, REPLAYS)
        await service.stop()
    assert service.cluster.values("out") == ["bad1", "bad2"]
    assert service.calls == ["bad1", "bad2", "bad2"]
    logbook.expect("the handler failed for t[0] at offset 2")


@async_test
async def test_transaction_fails_if_the_replay_was_revoked(service, logbook):
    """The partition's next owner handles the record, so this output would be a duplicate."""
    errors = []

    async def copy(record):
        if service.calls == ["bad1"]:
            others.append(await member_of(service.cluster, membership_protocol=kiel.RangeProtocol))
            await until(lambda: service.consumer.metrics()["group"]["rebalances"] > rebalances)
            await others[0].close()
            await until(lambda: service.consumer.allocation.get("t"))
        try:
            async with producer.transaction(service.consumer) as transaction:
                await transaction.produce("out", record.value)
        except kiel.KielError as error:
            errors.append(error)
            raise

    others = []
    await service.start(autocommit=False, rebalance_drain_ms=100, membership_protocol=kiel.RangeProtocol)
    await service.consumer.commit_offsets()
    rebalances = service.consumer.metrics()["group"]["rebalances"]
    async with kiel.Producer(service.cluster.brokers, transactional_id="copier") as producer:
        await service.fix(copy)
        await service.cluster.caught_up(GROUP, REPLAYS)
        await service.stop()
    assert service.cluster.values("out") == ["bad1", "bad2"]
    assert "revoked" in str(errors[0])
    logbook.expect("the handler failed for")
    logbook.allow("rebalance")


# -- monitoring


@async_test
async def test_failing_replay_is_reported_while_live_records_continue(service, logbook):
    await service.start()
    await service.fix(fail)
    await until(lambda: len(service.calls) >= 3)
    service.cluster.produce("t", "live")
    await until(lambda: "live" in service.values)
    consumer = service.consumer
    failure = consumer.health()["retrying"][REPLAYS]
    assert (failure["partition"], failure["offset"]) == (0, 0) and "KeyError" in failure["error"]
    loops = consumer.metrics()["loops"]
    assert loops["partitions"][REPLAYS][0]["oldest_seconds"] > 0
    assert loops["failed_calls"]["t"] >= 2 + 3
    for _ in range(10):
        assert check_health([consumer], "alive", stuck_ms=100)["status"] == "ok"
        await asyncio.sleep(0.5)
    await service.stop()
    assert "bad2" not in service.calls
    logbook.expect("the handler failed for " + FAILED)


@async_test
async def test_skipped_replay_is_logged_and_counted_for_its_source(service, logbook):
    await service.start()
    service.loop.cancel()
    service.start_loop(on_failure="skip")
    await replay(service.cluster.brokers, DLQ)
    await service.cluster.caught_up(GROUP, REPLAYS)
    assert service.consumer.metrics()["skipped"] == {"t": 2}
    await service.stop()
    logbook.expect(FAILED + " was rejected")


@async_test
async def test_on_error_gets_the_original_record(service):
    errors = []
    await service.start()
    await service.stop()
    service.consumer = await member_of(service.cluster, deserializer=int, on_error=lambda *each: errors.append(each))
    service.start_loop()
    await service.fix()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    record, error = errors[0]
    assert (record.topic, record.offset, record.value) == ("t", 1, b'"bad1"') and error.record == record
    assert str(error).startswith("t[0] at offset 1") and REPLAYS in str(error)


# -- the command's check for a reader


@pytest.mark.parametrize("uses_process", [False, True])
@async_test
async def test_command_fails_if_the_group_may_not_commit_the_replay_topic(
    service, logbook, impatient_command, uses_process
):
    """Kafka denies that commit without the Read permission."""
    await service.start()
    await service.cluster.caught_up(GROUP, "t")
    if uses_process:
        service.loop.cancel()
        service.loop = service.consumer.process(service.handle)
        await asyncio.sleep(1)
    service.cluster.push_errors("offset_commit", ["TOPIC_AUTHORIZATION_FAILED"] * 10000)
    with pytest.raises(kiel.KielError, match=r"2 records were not replayed.*kiel\.original_record"):
        await service.fix()
    assert service.cluster.values(REPLAYS) == []
    if not uses_process:
        assert "Read permission" in service.consumer.health()["retrying"][REPLAYS]["error"]
    await service.consumer.close()
    with contextlib.suppress(kiel.AuthorizationError):
        await service.loop
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")


@async_test
async def test_consumer_that_overrides_acknowledge_takes_no_replays(service, impatient_command):
    """The override may have to flush the handler's writes before they are committed."""

    class Flushing(kiel.ManagedConsumer):
        def acknowledge(self, topic=None):
            service.finished.clear()
            super().acknowledge(topic)

    service.consumer = await connected(Flushing(service.cluster.brokers, GROUP, ["t"]))
    service.start_loop()
    await service.cluster.caught_up(GROUP, "t")
    with pytest.raises(kiel.KielError, match="acknowledge or commit_offsets"):
        await service.fix()
    await service.stop()
    assert service.calls == []


@async_test
async def test_only_the_first_replay_needs_a_running_member(service, impatient_command):
    await service.start()
    await service.stop()
    with pytest.raises(kiel.KielError, match="no member of group g reads"):
        await replay(service.cluster.brokers, DLQ)
    service.consumer = await member_of(service.cluster)
    service.start_loop()
    await replay(service.cluster.brokers, DLQ)
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()

    await service.fix()
    service.consumer = await member_of(service.cluster)
    service.start_loop()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.calls == ["bad1", "bad2"]


@async_test
async def test_replay_outlasts_members_that_cannot_read_it(service):
    """The group's old offset lets the command write, so the records must wait for a member that reads them."""
    await service.start()
    await replay(service.cluster.brokers, DLQ)
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    own_loop = await member_of(service.cluster)
    await service.fix()
    assert await own_loop.consume("t") == []
    await own_loop.close()
    assert (await service.committed())[REPLAYS] == 2
    async with kiel.Admin(service.cluster.brokers) as admin:
        assert (await admin.describe_configs("topic", REPLAYS))[REPLAYS]["retention.ms"].value == "-1"

    service.consumer = await member_of(service.cluster)
    service.start_loop()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.calls == ["bad1", "bad2"]


@async_test
async def test_offset_of_a_deleted_replay_topic_skips_no_record(service, impatient_command):
    """Offsets in ZooKeeper outlast their topic."""
    await service.start()
    await service.stop()
    service.cluster.create_topic(REPLAYS, 1)
    async with kiel.ManagedConsumer(service.cluster.brokers, GROUP, partitions={REPLAYS: [0]}) as worker:
        await worker.wait_until_ready()
        await worker.commit_offsets({REPLAYS: {0: 1}})
    with pytest.raises(kiel.KielError, match="no member"):
        await service.fix()
    service.consumer = await member_of(service.cluster)
    service.start_loop()
    await service.fix()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.calls == ["bad1", "bad2"]


@async_test
async def test_commit_omits_a_deleted_replay_topic(service, logbook):
    await service.start(autocommit=False)
    await service.fix()
    await until(lambda: len(service.finished) == 4)
    async with kiel.Admin(service.cluster.brokers) as admin:
        await admin.delete_topics([REPLAYS])
    await service.consumer.commit_offsets()
    await service.stop()
    assert await service.committed() == {"t": 4}
    logbook.allow("consuming topic %s failed" % REPLAYS)


@async_test
async def test_replay_offsets_are_recommitted(service):
    await service.start(offset_refresh_ms=1000)
    await service.fix()
    await service.cluster.caught_up(GROUP, REPLAYS)
    service.cluster.track_requests()
    await until(lambda: service.cluster.requests("offset_commit"), 30)
    await service.stop()


# -- dead_letter_topic


@async_test
async def test_named_dead_letter_topic_is_written_and_replayed(service):
    service.cluster.produce("t", b"{", serializer=bytes)
    service.consumer = await member_of(service.cluster, on_error="dead-letter")
    service.start_loop(dead_letter_topic="shop.{topic}.DLT")
    await service.cluster.caught_up(GROUP, "t")
    await service.fix(topic="shop.t.DLT")
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.calls == ["bad1", "bad2"]
    dead = service.cluster.records("shop.t.DLT", bytes)
    assert sorted(kiel.original_record(each).offset for each in dead) == [1, 2, 4, 4]


@async_test
async def test_default_dead_letter_topic_is_replayed_after_the_loop_names_another(service):
    await service.start()
    await service.stop()
    service.consumer = await member_of(service.cluster)
    service.start_loop(dead_letter_topic="shop.DLT")
    service.cluster.produce("t", "live")
    await service.cluster.caught_up(GROUP, "t")
    await service.fix()
    await service.cluster.caught_up(GROUP, REPLAYS)
    await service.stop()
    assert service.calls == ["bad1", "bad2"]


@pytest.mark.parametrize("exists", [False, True])
@async_test
async def test_pattern_ignores_named_dead_letter_topics(service, exists):
    """A loop for each match would otherwise copy an invalid record to t.DLT.DLT, and so on."""
    cluster = service.cluster
    if exists:
        cluster.create_topic("t.DLT", 1)
    settings = dict(on_error="dead-letter", metadata_max_age_ms=1000)
    service.consumer = await member_of(cluster, topics=re.compile("t.*|out"), **settings)
    service.start_loop(dead_letter_topic="{topic}.DLT")
    other_loop = kiel.consume_until_closed(service.consumer, "out", print, dead_letter_topic="out-dead")
    await cluster.caught_up(GROUP, "t")
    cluster.create_topic("t2", 1)
    await until(lambda: sorted(service.consumer.allocation) == ["out", "t", "t2"], 90)
    await asyncio.gather(service.stop(), other_loop)
    assert cluster.values("t.DLT") == ["bad1", "bad2"]


@pytest.mark.parametrize(
    "create, template, problem",
    [(member_of, "t", "own dead letters"), (member_of, "a/b", "letters, digits"), (consumer_of, "d", "consumer group")],
)
@async_test
async def test_invalid_dead_letter_topic_is_refused(service, logbook, create, template, problem):
    async with await create(service.cluster) as consumer:
        with pytest.raises(kiel.ConfigurationError, match=problem):
            await kiel.consume_until_closed(consumer, "t", print, dead_letter_topic=template)
    logbook.expect("cannot start")
