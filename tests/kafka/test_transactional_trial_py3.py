"""Members of a group write sums by transactions, and are killed all the time, as are the brokers."""
import asyncio
import os
import uuid

import pytest

from tests.support import kafka as kafka_servers
from tests.support import needs
from tests.support.relayed import RelayedServers
from tests.support.summing_trial import CONFIG, Trial

# After this a stopped member's transaction is aborted, and its session is over before.
TRANSACTION_MS = 5000

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]

VERSIONS = ("4.4.0", "2.8.2", "1.1.1")
SEED = int(os.environ.get("KIEL_SEED", 98447))


def soak(*values):
    """Return the parameters of a full trial on each Kafka version and group protocol."""
    kinds = [(version, "classic") for version in VERSIONS] + [("4.4.0", "consumer")]
    return [pytest.param(*kind, *values, marks=pytest.mark.soak) for kind in kinds]


@pytest.fixture
def servers(version, brokers, zookeeper):
    needs.kafka(version)
    config, options = dict(CONFIG, **{"min.insync.replicas": min(2, brokers)}), {}
    if not version.startswith("4"):
        options["zookeeper"] = "%s/summing-%s" % (zookeeper.address, uuid.uuid4().hex)
        # As long as it takes Kafka 4 to find a broker dead
        config["zookeeper.session.timeout.ms"] = 9000
    with kafka_servers.KafkaServers(version, brokers, config=config, **options) as started:
        yield started


@pytest.fixture
def trial_of(tmp_path):
    """A function (servers, name, settings of the members) that makes a Trial; its processes end with the test."""
    trials = []

    def make(servers, name, **settings):
        trials.append(Trial(servers, tmp_path, name, SEED, **settings))
        return trials[-1]

    yield make
    for trial in trials:
        trial.close()


@pytest.mark.parametrize("disconnects", [6, pytest.param(40, marks=pytest.mark.soak)])
def test_exactly_once_across_disconnects(disconnects, trial_of, record_property):
    needs.kafka()

    async def scene(servers, trial):
        relays = servers.relays()
        try:
            await trial.hang_up(relays.values(), disconnects)
            return await trial.faults()
        finally:
            await asyncio.gather(*[relay.close() for relay in relays.values()])

    with RelayedServers(config=dict(CONFIG, **{"min.insync.replicas": 1})) as servers:
        trial = trial_of(servers, "hung-up", brokers=servers.relayed)
        faults = asyncio.run(scene(servers, trial))
    record_property("figures", trial.figures())
    assert not faults, faults


@pytest.mark.parametrize("version, protocol, brokers, kills", [("4.4.0", "classic", 3, (3, 1))] + soak(3, (24, 6)))
def test_exactly_once_across_member_and_broker_kills(servers, protocol, kills, trial_of, logbook, record_property):
    trial = trial_of(servers, "killed", group_protocol=protocol)

    async def scene():
        await trial.run(member_kills=kills[0], broker_kills=kills[1])
        return await trial.faults()

    faults = asyncio.run(scene())
    record_property("figures", trial.figures())
    logbook.allow("no broker could be reached")
    assert not faults, faults


@pytest.mark.parametrize(
    "version, protocol, brokers, rounds",
    [("4.4.0", "classic", 1, 1), ("4.4.0", "consumer", 1, 1), ("1.1.1", "classic", 1, 1)] + soak(3, 3),
)
def test_paused_member_cannot_commit_its_transaction(servers, protocol, rounds, trial_of, record_property):
    trial = trial_of(servers, "stopped", group_protocol=protocol, transaction_timeout_ms=TRANSACTION_MS)

    async def scene():
        await trial.stop(*["produced", "sent"] * rounds)
        return await trial.faults(), await trial.stopped_with()

    faults, (had, written, counted) = asyncio.run(scene())
    record_property("figures", trial.figures())
    assert not faults, faults
    assert had and written == had and counted == []
