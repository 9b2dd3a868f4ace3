"""Consumer group members write sums in transactions while members and brokers are repeatedly killed."""

import asyncio
import os
import uuid

import pytest

from tests.kafka.summing_trial import CONFIG, SummingTrial
from tests.support import kafka as kafka_servers
from tests.support import needs
from tests.support.relayed_servers import RelayedServers

# A paused member's transaction is aborted after this timeout. Its session expires earlier.
TRANSACTION_TIMEOUT_MS = 5000

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]

VERSIONS = ("4.4.0", "2.8.2", "1.1.1")
# (version, group protocol, brokers) of the full trials
FULL_TRIALS = [(version, "classic", 3) for version in VERSIONS] + [("4.4.0", "consumer", 3)]
SEED = int(os.environ.get("KIEL_SEED", 98447))


@pytest.fixture(scope="module")
def one_broker():
    needs.kafka()
    with RelayedServers(config=dict(CONFIG, **{"min.insync.replicas": 1})) as started:
        yield started


@pytest.fixture
def servers(version, brokers, zookeeper):
    needs.kafka(version)
    config = dict(CONFIG, **{"min.insync.replicas": min(2, brokers)})
    options = {}
    if not version.startswith("4"):
        options["zookeeper"] = "%s/summing-%s" % (zookeeper.address, uuid.uuid4().hex)
        # This matches the time that Kafka 4 needs to detect a dead broker.
        config["zookeeper.session.timeout.ms"] = 9000
    with kafka_servers.KafkaServers(version, brokers, config=config, **options) as started:
        yield started


@pytest.fixture
def make_trial(tmp_path):
    """A function (servers, name, member settings) that creates a SummingTrial. Its processes stop after the test."""
    trials = []

    def make(servers, name, **settings):
        trials.append(SummingTrial(servers, tmp_path, name, SEED, **settings))
        return trials[-1]

    yield make
    for trial in trials:
        trial.close()


@pytest.mark.parametrize("disconnects", [6, pytest.param(40, marks=pytest.mark.soak)])
def test_exactly_once_across_disconnects(one_broker, disconnects, make_trial, record_property):
    trial = make_trial(one_broker, "hung-up-%d" % disconnects, brokers=one_broker.relayed_bootstrap)

    async def scenario():
        relays = one_broker.relays()
        try:
            await trial.run_with_disconnects(relays.values(), disconnects)
            return await trial.violations()
        finally:
            await asyncio.gather(*[relay.close() for relay in relays.values()])

    faults = asyncio.run(scenario())
    record_property("figures", trial.summary())
    assert not faults, faults


@pytest.fixture
def check_kills(make_trial, broker_outage, record_property):
    async def check(servers, protocol, **kills):
        trial = make_trial(servers, "killed", group_protocol=protocol)
        await trial.run(**kills)
        faults = await trial.violations()
        record_property("figures", trial.summary())
        assert not faults, faults

    return check


def test_exactly_once_across_member_and_broker_kills(kafka_cluster, check_kills):
    asyncio.run(check_kills(kafka_cluster, "classic", member_kills=3, broker_kills=1))


@pytest.mark.soak
@pytest.mark.parametrize("version, protocol, brokers", FULL_TRIALS)
def test_exactly_once_across_many_kills(servers, protocol, check_kills):
    asyncio.run(check_kills(servers, protocol, member_kills=24, broker_kills=6))


@pytest.fixture
def check_pauses(make_trial, record_property):
    async def check(servers, protocol, moments):
        trial = make_trial(
            servers, "paused-" + protocol, group_protocol=protocol, transaction_timeout_ms=TRANSACTION_TIMEOUT_MS
        )
        await trial.run_with_pauses(*moments)
        faults = await trial.violations()
        (pending, written, committed) = await trial.sums_at_pauses()
        record_property("figures", trial.summary())
        assert not faults, faults
        assert pending and written == pending and committed == []

    return check


@pytest.mark.parametrize("protocol, moment", [("classic", "sent"), ("consumer", "produced")])
def test_paused_member_cannot_commit_its_transaction(one_broker, protocol, moment, check_pauses):
    asyncio.run(check_pauses(one_broker, protocol, [moment]))


@pytest.mark.parametrize("version, brokers", [("1.1.1", 1)])
def test_paused_member_is_fenced_by_transactional_id(servers, check_pauses):
    asyncio.run(check_pauses(servers, "classic", ["produced"]))


@pytest.mark.soak
@pytest.mark.parametrize("version, protocol, brokers", FULL_TRIALS)
def test_exactly_once_across_many_pauses(servers, protocol, check_pauses):
    asyncio.run(check_pauses(servers, protocol, ["produced", "sent"] * 3))
