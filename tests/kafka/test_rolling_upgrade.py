"""A cluster goes from one Kafka to another, broker by broker, while records are produced and a group handles them.

What the members' logs prove is in tests/support/group_log.py.
"""
import time

import pytest
from tornado import gen, ioloop

from kiel.protocol.api_versions import ApiVersionsRequest
from kiel.protocol.fetch import FetchRequest
from tests.support import admin, group_log, needs
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.group_trial import PARTITIONS, Trial
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop

pytestmark = pytest.mark.release

OLD, NEW = "2.8.2", "3.9.2"
# The last version of Fetch that NEW speaks; OLD's is 12.
NEW_FETCH = 17
BROKERS = (1, 2, 3)
TOPIC = "upgraded"
SEED = 28392


class Upgrade(Trial):
    """A Trial that leaves the members in peace, and upgrades the brokers."""

    @gen.coroutine
    def run(self, members, count):
        """Upgrade `count` brokers, starting with the group coordinator."""
        yield self._begin(members)
        began = time.time()
        coordinator = admin.coordinator_of(self._servers.port(1), self._settings["group"])
        for broker_id in sorted(BROKERS, key=lambda each: each != coordinator)[:count]:
            yield self._upgrade(broker_id)
            yield self._settle(time.time())
            yield self._rest()
        self.rounds.append(group_log.Round("upgrade", "of the brokers", began, time.time()))
        yield self._end()

    @gen.coroutine
    def _upgrade(self, broker_id):
        """End one in order, start it again as what is NEW, and wait until no replica lags behind."""
        loop = ioloop.IOLoop.current()
        yield loop.run_in_executor(None, self._servers.shut_down, broker_id)
        yield loop.run_in_executor(None, self._servers.start_broker, broker_id, NEW)
        yield self._until(self._is_in_sync, "all replicas are in sync")

    def _is_in_sync(self):
        topics = admin.metadata(self._servers.port(1), [TOPIC, "__consumer_offsets"]).topics
        return all(len(partition.isr_nodes) == len(BROKERS) for topic in topics for partition in topic.partitions)


@pytest.fixture
def servers(running_zookeeper):
    for version in (OLD, NEW):
        needs.kafka(version)
    config = {"inter.broker.protocol.version": "2.8", "min.insync.replicas": 2}
    zookeeper = running_zookeeper.address + "/upgraded"
    with KafkaServers(OLD, brokers=len(BROKERS), config=config, zookeeper=zookeeper) as started:
        yield started


@pytest.fixture
def upgrade(servers, tmpdir):
    servers.create_topic(TOPIC, PARTITIONS, len(BROKERS), {"message.timestamp.type": "LogAppendTime"})
    options = {"session_timeout_ms": 30000, "auto_offset_reset": "earliest"}
    settings = {"group": "readers", "topic": TOPIC, "protocol": None, "options": options}
    trial = Upgrade(servers, tmpdir, SEED, settings)
    yield trial
    trial.close()


@gen.coroutine
def log_of(servers, count):
    """{partition: [(offset, value), ...]} of the topic, which has to have `count` records."""
    reader = yield consumer_of(servers)
    records = yield gathered(reader, TOPIC, count, records=True)
    assert not any(reader.lag(TOPIC).values())
    yield reader.close()
    log = {}
    for record in records:
        log.setdefault(record.partition, []).append((record.offset, record.value))
    return log


def last_fetch(port):
    """The last version of Fetch that the broker there speaks."""
    answer = admin.call(port, ApiVersionsRequest(), 0)
    return {api.api_key: api.max_version for api in answer.api_keys}[FetchRequest.key]


@pytest.mark.parametrize("count", [1, pytest.param(len(BROKERS), marks=pytest.mark.soak)])
@pytest.mark.timeout(400)
@on_loop(timeout=380)
def test_rolling_upgrade_loses_nothing(servers, upgrade, count, broker_outage, record_property):
    yield upgrade.run(members=2, count=count)
    record_property("figures", "Rolling upgrade from %s to %s: %s" % (OLD, NEW, upgrade.summary()))
    assert [last_fetch(servers.port(broker_id)) for broker_id in BROKERS].count(NEW_FETCH) == count
    events, appended, (round_,) = upgrade.events, upgrade.flow.appended, upgrade.rounds

    # Numbers go to the partitions in turn, and each was acknowledged.
    log = yield log_of(servers, len(appended))
    numbers = {partition: range(partition, len(appended), PARTITIONS) for partition in range(PARTITIONS)}
    assert log == {partition: list(enumerate(numbers[partition])) for partition in numbers}
    assert set(appended) == {(partition, offset) for partition in log for offset, _ in log[partition]}

    assert group_log.losses(events, appended) == []
    assert group_log.repeats(events) == []
    assert group_log.unmoved(events, round_) == set(range(PARTITIONS))
    assert upgrade.committed() == {partition: last + 1 for partition, last in upgrade.flow.ends.items()}
    assert group_log.disorders(events) == []
