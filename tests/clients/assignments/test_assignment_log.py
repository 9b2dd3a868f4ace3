"""The log line that reports a member's assignment."""

import logging

import pytest

import kiel
from tests.support.clients import GROUP, connected
from tests.support.loop import on_loop
from tests.support.waiting import until

pytestmark = [pytest.mark.embedded, pytest.mark.real_time]


@on_loop(60)
def test_line_names_the_topic_in_use_and_counts_the_others(kiel_cluster, kiel_zookeeper, caplog):
    def join():
        return connected(kiel.GroupedConsumer(kiel_cluster.brokers, GROUP, kiel_zookeeper.hosts))

    def until_logged(text):
        return until(lambda: "is now assigned " + text in caplog.text, describe=lambda: caplog.text)

    caplog.set_level(logging.INFO, "kiel.coordination.ownership")
    for number in range(22):
        kiel_cluster.create_topic("t%02d" % number, 2)
    first = yield join()
    yield until_logged("44 partitions: t00[0, 1], t01[0, 1]")
    yield first.consume("t21", timeout_ms=0)
    second = yield join()
    yield until(lambda: second.allocation.get("t21"))
    yield second.close()
    yield until_logged("2 partitions: t21[0, 1], and 42 partitions of 21 other topics")
    yield first.close()
