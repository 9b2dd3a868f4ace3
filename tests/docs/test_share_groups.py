"""Runs the examples and commands of docs/share_groups.rst."""

import asyncio
import re
import signal
import subprocess
import sys

import pytest

import kiel
from tests.docs import blocks

pytestmark = pytest.mark.slow

PAGE = "docs/share_groups.rst"


def command(cluster, *words):
    arguments = [sys.executable, "-m", "kiel", *words, "--brokers", cluster.bootstrap]
    return subprocess.run(arguments, capture_output=True, text=True)


def test_job_queue_example_processes_job(kiel_cluster):
    page = blocks.namespace(PAGE)
    brokers = kiel_cluster.brokers
    sent = []
    for line in re.findall(r"^    kiel ((?:topics|configs) .*)", blocks.page(PAGE), re.MULTILINE):
        command(kiel_cluster, *line.split()).check_returncode()

    async def send_mail(address):
        sent.append(address)

    async def send_and_stop(address):
        signal.raise_signal(signal.SIGTERM)
        await send_mail(address)

    async def enqueue_and_process():
        async with kiel.Producer(brokers, batch_size=10) as producer:
            await producer.produce("mails", {"to": "ada"})
        await page["worker"](brokers, send_and_stop)
        await kiel_cluster.caught_up("mailers", ["mails"])

    async def consume_again():
        async with kiel.ShareConsumer(brokers, "mailers", ["mails"]) as consumer:
            while len(sent) < 2:
                await page["send_batch"](consumer, send_mail)

    def groups(*words):
        return command(kiel_cluster, "groups", *words).stdout.splitlines()[-1].split()

    asyncio.run(enqueue_and_process())
    assert groups("describe", "mailers")[:2] == ["mailers", "Empty"]
    assert groups("reset", "mailers", "--to", "beginning", "--yes") == ["mails", "0", "1", "0"]
    assert groups("lag", "mailers")[:6] == ["mailers", "mails", "0", "0", "1", "1"]
    asyncio.run(consume_again())
    assert sent == ["ada", "ada"]


def test_batch_loop_outlasts_delivery_limit_during_outage(kiel_cluster):
    send_batch = blocks.namespace(PAGE)["send_batch"]
    kiel_cluster.produce_many("mails", [{}, {"to": "ada"}])
    failures = [ConnectionRefusedError()] * 2
    sent = []

    async def send_mail(address):
        if failures:
            raise failures.pop()
        sent.append(address)

    async def consume():
        configs = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": 2}
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            await admin.alter_configs("group", {"mailers": configs})
        async with kiel.ShareConsumer(kiel_cluster.brokers, "mailers", ["mails"]) as consumer:
            while failures:
                await send_batch(consumer, send_mail)
        return consumer.metrics()["acknowledgements"]

    outcomes = asyncio.run(consume())
    assert sent == ["ada"] and (outcomes["accepted"], outcomes["rejected"], outcomes["released"]) == (1, 1, 0)


def test_dead_letters_are_copied_instead_of_replayed(kiel_cluster):
    origin = [("__dlq.errors." + name, b"0") for name in ("topic", "partition", "offset")]
    for topic in "mails", "dlq.mailers.mails":
        kiel_cluster.create_topic(topic)
    kiel_cluster.produce("dlq.mailers.mails", 7, headers=origin + [("kiel.share.delivery.count", b"1")])
    assert "kiel copy" in command(kiel_cluster, "replay", "dlq.mailers.mails").stderr
    command(kiel_cluster, "copy", "dlq.mailers.mails", "mails").check_returncode()
    assert kiel_cluster.values("mails") == [7]
