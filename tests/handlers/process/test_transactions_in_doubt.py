"""If the transaction coordinator does not respond, process() stops promptly and its output stays exactly-once."""

import asyncio

import pytest

import kiel
from kiel.handlers.process import committer, rebalance_listener, transactional_output
from kiel.runtime import clock
from tests.support.clients import SCRIPTED
from tests.support.scripted import Never
from tests.support.transaction_helpers import apply_and_disconnect, completed_transactions, scripted_cluster
from tests.support.waiting import until


@pytest.mark.parametrize("is_done", [False, True], ids=["not done", "done"])
@pytest.mark.parametrize("api_timeout_ms", [500, 60000])
def test_in_doubt_record_is_redelivered_only_if_aborted(api_timeout_ms, is_done, logbook, monkeypatch):
    monkeypatch.setattr(committer, "LAST_SECONDS", 0.5)
    monkeypatch.setattr(transactional_output, "CLOSE_SECONDS", 1.0)

    async def scenario(cluster):
        settings = dict(SCRIPTED, request_timeout_ms=300, api_timeout_ms=api_timeout_ms, auto_offset_reset="earliest")
        consumer = kiel.ManagedConsumer(cluster.addresses, "g", ["in"], **settings)
        offsets = cluster.group("g").offsets

        def process():
            return consumer.process(
                lambda record: kiel.Message("t", record.value), transactional_id="id", on_failure="skip"
            )

        processing = process()
        await until(lambda: offsets.get(("in", 0), (0, ""))[0] == 2)
        cluster.brokers[0].on("end_txn", apply_and_disconnect(cluster.brokers[0]) if is_done else Never())
        before = len(cluster.seen("end_txn"))
        cluster.put_messages("in", 0, [b"3"])
        await until(lambda: len(cluster.seen("end_txn")) > before)
        started_at = clock.now()
        processing.cancel()
        await asyncio.wait([processing])
        assert clock.now() - started_at < 5
        cluster.brokers[0].on("end_txn", None)
        cluster.put_messages("in", 0, [b"4"])
        processing = process()
        await until(lambda: offsets["in", 0][0] == 4)
        await consumer.close()
        await processing

    async def run():
        with scripted_cluster() as cluster:
            cluster.topics["in"] = {0: 1}
            cluster.put_messages("in", 0, [b"1", b"2"])
            await scenario(cluster)
            return [
                value for state, values in completed_transactions(cluster) for value in values if state == "committed"
            ]

    assert asyncio.run(run()) == [b"1", b"2", b"3", b"4"]
    for text in "is unknown", "last commit is unknown":
        logbook.allow(text)


def test_close_does_not_wait_for_stalled_coordinator(logbook, monkeypatch):
    monkeypatch.setattr(rebalance_listener, "LAST_SECONDS", 0.5)
    monkeypatch.setattr(committer, "LAST_SECONDS", 0.5)
    monkeypatch.setattr(transactional_output, "CLOSE_SECONDS", 0.5)

    async def scenario():
        with scripted_cluster() as cluster:
            cluster.topics["in"] = {0: 1}
            handled = []
            settings = dict(SCRIPTED, api_timeout_ms=60000, request_timeout_ms=300, auto_offset_reset="earliest")
            consumer = kiel.ManagedConsumer(cluster.addresses, "g", ["in"], **settings)

            def handle(record):
                handled.append(record.value)
                return kiel.Message("t", record.value)

            processing = consumer.process(handle, transactional_id="id", on_failure="skip")
            cluster.put_messages("in", 0, [b"1"])
            await until(lambda: completed_transactions(cluster)[-1:] == [("committed", [b"1"])])
            cluster.brokers[0].on("end_txn", Never())
            before = len(cluster.seen("end_txn"))
            cluster.put_messages("in", 0, [b"2"])
            await until(lambda: len(cluster.seen("end_txn")) > before)
            cluster.put_messages("in", 0, [b"3"])
            await until(lambda: handled == [1, 2, 3])
            started_at = clock.now()
            await consumer.close()
            await processing
            assert clock.now() - started_at < 5

    asyncio.run(scenario())
    for text in "is unknown", "last commit is unknown":
        logbook.allow(text)
