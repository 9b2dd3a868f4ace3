"""A frozen or disconnected member stops delivering before a real ensemble gives its partitions to another."""

import contextlib
import time

import pytest

from tests.support import group_log
from tests.support.group_trial import PARTITIONS, Flow, MemberProcess, Standing
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.waiting import until
from tests.support.zookeeper_ensemble import NUMBERS, ZooKeeperEnsemble

pytestmark = [pytest.mark.release, pytest.mark.kafka, pytest.mark.timeout(600)]

WAIT_SECONDS = 120


@pytest.fixture(scope="module")
def ensemble():
    with ZooKeeperEnsemble(tick_ms=500, init_limit=60, sync_limit=20) as started:
        yield started


class Observer:
    """Collects the ``events`` of the member processes."""

    def __init__(self, flow, members):
        self.events = []
        self._flow = flow
        self._members = members
        self._standing = Standing()

    def read(self):
        news = group_log.in_order([event for member in self._members for event in member.news()])
        for event in news:
            self._standing.follow(event)
        self.events += news
        return self._standing

    def until_reading(self, name, count):
        """Wait until the member owns `count` partitions, and has handled another batch."""
        since = time.time()

        def is_reading():
            owned = self.read().owned.get(name, ())
            batches = [each for each in self.events if each["member"] == name and each["kind"] == "handled"]
            takes = [each["time"] for each in self.events if each["member"] == name and each["kind"] == "take"]
            return len(owned) == count and batches and batches[-1]["time"] > max(since, takes[-1])

        return until(is_reading, WAIT_SECONDS, interval=0.2)

    def has_all_records(self):
        self.read()
        return not group_log.losses(self.events, self._flow.appended)


@pytest.mark.parametrize("fault", ["frozen", "cut"])
@pytest.mark.parametrize("iteration_seconds", [0, 0.5])
@on_loop(timeout=500)
def test_member_delivers_nothing_after_a_takeover(kafka, ensemble, tmpdir, record_property, fault, iteration_seconds):
    yield ensemble.connect(WAIT_SECONDS)
    topic = "session-%s-%g" % (fault, iteration_seconds)
    kafka.create_topic(topic, PARTITIONS, 1, {"message.timestamp.type": "LogAppendTime"})
    follower = min(set(NUMBERS) - {ensemble.leader})
    relay = Relay(ensemble.peers[follower].port)
    busy_file = tmpdir.join("busy")

    def start(name, zk_hosts, seconds):
        options = {"zk_hosts": zk_hosts, "auto_offset_reset": "earliest"}
        settings = dict(brokers=kafka.bootstrap, group=topic, topic=topic, protocol=None, options=options)
        settings.update(busy_path=str(busy_file), iteration_seconds=seconds)
        return contextlib.closing(MemberProcess(str(tmpdir), name, settings, "tests.kafka.busy_member"))

    flow = Flow(kafka.bootstrap, topic)
    producing = flow.run()
    try:
        with start("victim", "127.0.0.1:%d" % relay.port, iteration_seconds) as victim:
            with start("other", ensemble.addresses_except(follower), 0) as other:
                observer = Observer(flow, [victim, other])
                yield [observer.until_reading(name, PARTITIONS // 2) for name in ("victim", "other")]
                busy_file.write("")
                for _ in range(5):
                    yield observer.until_reading("victim", PARTITIONS // 2)
                inject, repair = (victim.pause, victim.resume) if fault == "frozen" else (relay.cut, relay.mend)
                inject()
                yield observer.until_reading("other", PARTITIONS)
                repair()
                yield until(lambda: "session expired" in victim.output(), WAIT_SECONDS)
                busy_file.remove()
                yield [observer.until_reading(name, PARTITIONS // 2) for name in ("victim", "other")]
                flow.running = False
                yield producing
                yield until(observer.has_all_records, WAIT_SECONDS, interval=0.5)
    finally:
        flow.running = False
        yield [producing, relay.close(), ensemble.disconnect()]

    record_property("figures", "%s: %s" % (topic, group_log.summary(observer.events, flow.appended)))
    late_batches = {each.handling.time for each in group_log.intrusions(observer.events)}
    # A process can freeze between a batch's delivery and its handling.
    assert len(late_batches) <= (1 if fault == "frozen" else 0)
    assert group_log.disorders(observer.events) == []
    assert flow.failures == []
