"""``kiel groups skip`` with a range skips only records with the error that it shows, and prints each."""

import argparse
import asyncio
import contextlib
import io
import json
import sqlite3

import pytest

import kiel
from kiel.cli.commands.group_skip import RESPONSE_SECONDS, RangeSkipCommand, RequestStore
from kiel.cli.commands.group_skip_range import RecordCopies
from kiel.coordination.skips import error_classes, range_messages
from kiel.coordination.skips.range_grant import LEASE_SECONDS
from kiel.coordination.skips.skip_channel import SkipChannel
from kiel.protocol import errors as broker_errors
from kiel.runtime import clock
from tests.support.clients import member_of
from tests.support.skip_operator import Operator
from tests.support.waiting import until

STYLES = ["hold", "own loop", "loop", "batch", "process", "process hold"]


@pytest.fixture
def cluster(kiel_cluster, logbook):
    kiel_cluster.create_topic("t")
    kiel_cluster.produce_many("t", range(300))
    yield kiel_cluster
    for text in "cannot be deserialized", "the handler failed", "as requested", "is held", "circuit breaker":
        logbook.allow(text)


@contextlib.asynccontextmanager
async def member(cluster, style, errors):
    """Yield the consumer and its handled values. `errors` is {value: what its attempts raise}."""
    values = []

    def check(value):
        if int(value) in errors:
            raise errors[int(value)]()
        return int(value)

    async def own_loop():
        with contextlib.suppress(kiel.ClosedError):
            while True:
                values.extend(await consumer.consume("t"))

    consumer = await member_of(cluster, deserializer=check if style in ("hold", "own loop", "process hold") else int)
    if style == "own loop":
        running = own_loop()
    elif style == "batch":
        running = kiel.consume_until_closed(consumer, "t", lambda all: values.extend([*map(check, all)]), batch=True)
    elif style.startswith("process"):
        options = {"ordering": "partition", "on_failure": "hold", "outage_errors": ConnectionError}
        running = consumer.process(lambda record: values.append(check(record.value)), **options)
    else:
        running = kiel.consume_until_closed(consumer, "t", lambda value: values.append(check(value)))
    running = asyncio.ensure_future(running)
    await until(lambda: len(values) == min(errors), 60)
    yield consumer, values
    await consumer.close()
    await running


async def skip(cluster, first, last, timeout_ms=10000):
    args = argparse.Namespace(group="g", yes=True, workers_stopped=False, offset_storage="kafka")
    settings = {"brokers": cluster.brokers}
    async with (
        kiel.Admin(api_timeout_ms=timeout_ms, **settings) as admin,
        RequestStore("g", ("t", 0), settings) as store,
    ):
        command = RangeSkipCommand(args, admin, store, settings, ("t", 0), first, last, RecordCopies(io.BytesIO()))
        return await command.skip(await command.show_and_confirm())


def printed(capsys):
    return [json.loads(line)["offset"] for line in capsys.readouterr().out.splitlines()]


@pytest.mark.parametrize("style", STYLES)
def test_only_the_failing_records_of_the_range_are_skipped_and_printed(cluster, capsys, style):
    # These are more runs than one report lists.
    bad = [*range(5, 40), *range(41, 250, 2)]

    async def main():
        async with member(cluster, style, dict.fromkeys([*bad, 252], ValueError)) as (consumer, values):
            began = clock.now()
            assert "has skipped 140 of the 249 records" in await skip(cluster, 3, 251)
            assert clock.now() - began < 20
            await asyncio.sleep(2)
            assert values == [each for each in range(252) if each not in bad]
            assert consumer.metrics()["skipped"] == {"t": 140}

    asyncio.run(main())
    assert printed(capsys) == bad


@pytest.mark.parametrize(
    "style, outage",
    [
        ("hold", ConnectionError),
        ("loop", ConnectionError),
        ("loop", kiel.ClosedError),  # as from a producer that a shutdown has closed
        ("process", ConnectionError),
        ("process", TimeoutError),  # not among its outage_errors
    ],
)
def test_outage_is_neither_skipped_nor_advised(cluster, capsys, caplog, style, outage):
    async def main():
        async with member(cluster, style, {2: ValueError, 4: outage}) as (_, values):
            with pytest.raises(kiel.DeadlineError, match="has skipped 1 of the 8 records.*outage error"):
                await skip(cluster, 2, 9)
            await asyncio.sleep(4)
            assert values == [0, 1, 3]

    asyncio.run(main())
    assert printed(capsys) == [2] and outage.__name__ in caplog.text and "t:0=4" not in caplog.text


@pytest.mark.parametrize("style", STYLES)
def test_record_with_another_error_is_retried(cluster, capsys, style):
    errors = {2: KeyError, 4: sqlite3.OperationalError, 6: KeyError}

    async def main():
        async with member(cluster, style, errors) as (consumer, values):
            running = asyncio.ensure_future(skip(cluster, 2, 9, timeout_ms=60000))
            await until(lambda: 3 in values, 30)
            await asyncio.sleep(3)
            assert consumer.skipped == {"t": 1}
            del errors[4]
            assert "has skipped 2 of the 8 records" in await running
            assert values[:8] == [0, 1, 3, 4, 5, 7, 8, 9]

    asyncio.run(main())
    out, err = capsys.readouterr()
    assert "fails with KeyError" in err
    assert [json.loads(line)["offset"] for line in out.splitlines()] == [2, 6]


def test_next_owner_keeps_the_confirmed_error_class(cluster, capsys):
    errors = {2: KeyError, 4: sqlite3.OperationalError}

    def handle(value):
        if value in errors:
            raise errors[value]()

    async def main():
        async with member(cluster, "loop", errors) as (_, values):
            running = asyncio.ensure_future(skip(cluster, 2, 9, timeout_ms=15000))
            await until(lambda: 3 in values, 30)
            await asyncio.sleep(2)
        successor = await member_of(cluster, deserializer=int)
        loop = kiel.consume_until_closed(successor, "t", handle)
        with pytest.raises(kiel.DeadlineError, match="skipped only KeyError"):
            await running
        assert successor.health()["retrying"] and not successor.skipped
        await successor.close()
        await loop

    asyncio.run(main())


def test_wrapped_errors_differ_by_their_causes():
    def wrapped(cause):
        error = RuntimeError()
        error.__cause__ = cause
        return error

    locked = sqlite3.OperationalError()
    assert error_classes.name(wrapped(locked)) == "RuntimeError from sqlite3.OperationalError"
    assert error_classes.name(ExceptionGroup("", [KeyError(), KeyError()])) == "KeyError"
    assert error_classes.name(ExceptionGroup("", [locked, KeyError()])) == "KeyError and sqlite3.OperationalError"


def test_longest_report_fits_in_commit_metadata():
    token = range_messages.new_token(error_classes.name(type("É" * 200, (Exception,), {})()))
    first = 2**63 - 1000
    runs = range_messages.first_runs(range(first, first + 900, 2))
    report = range_messages.Message(range_messages.STOPPED, token, first, first + 900, token, 10**9, first, runs)
    assert len(report.entry()[1]) <= 4096 and range_messages.read(*report.entry()) == report


@pytest.mark.parametrize("style", ["deserializer", "loop", "process"])
def test_record_whose_dead_letter_is_pending_is_not_skipped(cluster, capsys, logbook, style):
    cluster.create_topic("dlq.g.t")

    def check(value):
        if int(value) == 2:
            raise kiel.Reject("invalid")
        return int(value)

    async def main():
        cluster.push_errors("produce", ["MESSAGE_TOO_LARGE"] * 1000)
        if style == "deserializer":
            consumer = await member_of(cluster, deserializer=check, on_error="dead-letter")
        else:
            consumer = await member_of(cluster, deserializer=int)
        if style == "process":
            running = consumer.process(lambda record: check(record.value), on_failure="dead-letter")
        else:
            running = kiel.consume_until_closed(consumer, "t", check, on_failure="dead-letter")
        with pytest.raises(kiel.UsageError, match="waits for its dead letter"):
            await skip(cluster, 2, 9)
        assert not consumer.skipped
        assert await Operator(consumer, 2).skip()
        await consumer.close()
        await running

    asyncio.run(main())
    logbook.expect("dlq.g.t")
    assert printed(capsys) == []


def test_range_waits_for_a_member_that_joins_late(cluster, capsys):
    async def main():
        running = asyncio.ensure_future(skip(cluster, 2, 9, timeout_ms=60000))
        await asyncio.sleep(RESPONSE_SECONDS + 2)
        async with member(cluster, "loop", {2: ValueError}):
            assert "has skipped 1 of the 8 records" in await running

    asyncio.run(main())
    assert "in case group g is rebalancing" in capsys.readouterr().err


def test_silent_member_is_told_its_acl_instead_of_its_version(cluster, monkeypatch):
    async def denied(*_):
        raise broker_errors.exception(broker_errors.named("GROUP_AUTHORIZATION_FAILED").code)

    async def main():
        async with member(cluster, "loop", {2: ValueError}):
            with pytest.raises(kiel.UsageError, match="Read permission on group g.kiel-skip") as raised:
                await skip(cluster, 2, 9)
        assert "0.21" not in str(raised.value) and "stop them" not in str(raised.value)

    monkeypatch.setattr(SkipChannel, "read", denied)
    asyncio.run(main())


def test_member_that_names_no_error_class_is_refused(cluster):
    async def main():
        async with kiel.SingleConsumer(cluster.brokers) as client:
            old_member = Operator(client, 2)
            await old_member.write("kiel-skip=ended")
            running = asyncio.ensure_future(skip(cluster, 2, 9))
            command, _ = (await old_member.reply("kiel-skip=range,request,")).split(",", 1)
            await old_member.write(f"kiel-skip=range,report,{command},9,0123456789abcdef,1,2,")
            with pytest.raises(kiel.UsageError, match="runs kiel 0.21"):
                await running

    asyncio.run(main())


def test_record_whose_transaction_the_broker_has_aborted_is_retried(cluster, capsys):
    cluster.create_topic("out")
    values = []

    async def main():
        consumer = await member_of(cluster, deserializer=int, autocommit=False)

        async def handle(value):
            if value == 0:
                raise ValueError(value)
            async with producer.transaction(consumer):
                await producer.produce("out", value)
            values.append(value)

        async with kiel.Producer(cluster.brokers, transactional_id="x") as producer:
            running = kiel.consume_until_closed(consumer, "t", handle)
            cluster.push_errors("txn_offset_commit", ["TRANSACTION_ABORTABLE"])
            await skip(cluster, 0, 2)
            await consumer.close()
            await running

    asyncio.run(main())
    assert (values[:2], printed(capsys)) == ([1, 2], [0])


@pytest.mark.parametrize("style", ["hold", "loop"])
def test_skip_is_advised_only_after_repeated_failures(cluster, caplog, style):
    async def main():
        async with member(cluster, style, {2: ValueError}):
            await until(lambda: "offset 2" in caplog.text)
            assert "kiel groups skip" not in caplog.text
            await until(lambda: "`kiel groups skip g t:0=2`" in caplog.text, 60)

    asyncio.run(main())


@pytest.mark.parametrize("ending", ["cancelled", "killed"])
def test_request_does_not_outlive_its_command(cluster, monkeypatch, ending):
    errors = {2: ValueError, 4: ConnectionError}

    async def never(*_):
        raise kiel.KielError("killed")

    async def main():
        async with member(cluster, "loop", errors) as (consumer, values):
            running = asyncio.ensure_future(skip(cluster, 2, 9))
            await until(lambda: values == [0, 1, 3], 30)
            if ending == "killed":
                monkeypatch.setattr(RequestStore, "write", never)
            running.cancel()
            await asyncio.wait([running])
            await asyncio.sleep(LEASE_SECONDS if ending == "killed" else 0)
            errors[4] = ValueError
            await asyncio.sleep(8)
            assert values == [0, 1, 3] and consumer.skipped == {"t": 1}

    asyncio.run(main())


def test_records_are_printed_if_a_member_closes_before_its_report(cluster, capsys):
    async def main():
        async with member(cluster, "hold", dict.fromkeys(range(2, 6), ValueError)) as (_, values):
            running = asyncio.ensure_future(skip(cluster, 2, 7))
            await until(lambda: 7 in values, 30, interval=0.001)
        with pytest.raises(kiel.KielError, match="may have skipped"):
            await running

    asyncio.run(main())
    assert printed(capsys) == [2, 3, 4, 5, 6, 7]


def test_stored_messages_keep_their_format(cluster):
    async def main():
        async with member(cluster, "hold", {2: ValueError, 3: ValueError}) as (consumer, _):
            operator = Operator(consumer, 2)
            await operator.write("kiel-skip=range,request,c,9,,0,-1,")
            grant, number, _ = (await operator.reply("kiel-skip=range,report,c,9,")).split(",", 2)
            assert grant.endswith("_" + b"ValueError".hex())
            await operator.write(f"kiel-skip=range,continue,c,9,{grant},{number},-1,")
            await until(lambda: consumer.skipped == {"t": 2}, 30)
            await operator.reply("kiel-skip=range,report,")
            await operator.write(f"kiel-skip=range,stop,c,9,{grant},0,-1,")
            assert (await operator.reply("kiel-skip=range,stopped,c,9,")).endswith(",2-3;")

    asyncio.run(main())


@pytest.mark.parametrize("text", ["request,c,1,,0,-1,", "request,c,999999,,0,-1,", "report,c,9,g,1,2,2-99;", "x"])
def test_malformed_message_is_ignored(text):
    assert range_messages.read(2, "kiel-skip=range," + text) is None


@pytest.mark.parametrize("first, last, error", [(5, 9, "waiting at offset 2"), (2, 300, "no record after offset 299")])
def test_wrong_range_skips_nothing(cluster, capsys, first, last, error):
    async def main():
        async with member(cluster, "hold", {2: ValueError, 6: ValueError}) as (_, values):
            with pytest.raises(kiel.UsageError, match=error) as raised:
                await skip(cluster, first, last)
        assert values == [0, 1] and "permission" not in str(raised.value)

    asyncio.run(main())
    assert printed(capsys) == []


def test_denied_request_names_the_acl(cluster):
    cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"])
    with pytest.raises(kiel.KielError, match="need the Read permission on group g.kiel-skip"):
        asyncio.run(skip(cluster, 2, 9))
