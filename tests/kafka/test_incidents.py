"""A web service with default settings goes through ordinary incidents on three brokers, and loses nothing.

Each incident has its own two instances, with a GroupedConsumer and a ManagedConsumer under the loop and under
process(). The incidents overlap on one cluster: each runs once before a broker is killed, and once across that kill.
The trial takes at least 12 minutes. To debug it, shorten its minute, as with KIEL_TRIAL_MINUTE=5.
"""

import asyncio
import contextlib
import dataclasses
import functools
import os
import time
import traceback

import pytest

from tests.kafka.incident_deployment import CUSTOMERS, Deployment
from tests.kafka.incident_service import KINDS
from tests.support import commands, earlier_version, needs, secured
from tests.support.kafka import KafkaServers
from tests.support.postgres import running_postgres

MINUTE = float(os.environ.get("KIEL_TRIAL_MINUTE", 60))
# The first bootstrap address
VICTIM = 1
BROKER_CONFIG = {
    "min.insync.replicas": 2,
    "authorizer.class.name": secured.AUTHORIZERS["4.4.0"],
    "allow.everyone.if.no.acl.found": "true",
    # Only a superuser can elect a controller before the ACLs have loaded, and the clients must not be one.
    "super.users": "User:controller",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
    "listener.name.controller.plain.sasl.jaas.config": (
        "org.apache.kafka.common.security.plain.PlainLoginModule required "
        'username="controller" password="unused" user_controller="unused";'
    ),
    # Kafka's default. The shorter wait of other tests would cost much CPU time in a long trial.
    "replica.fetch.wait.max.ms": 500,
}
SLOW_INSERTS = """
CREATE FUNCTION {0}_delay() RETURNS trigger AS 'BEGIN PERFORM pg_sleep(1.5); RETURN NEW; END' LANGUAGE plpgsql;
CREATE TRIGGER delay BEFORE INSERT ON {0} FOR EACH ROW EXECUTE FUNCTION {0}_delay();
"""
ROW = "{:<24} {:<16} {:>6} {:>5} {:>8} {:>10} {:>13} {:>9} {:>12} {:>11}"
HEADER = "incident", "consumer", "orders", "lost", "repeats", "reordered", "dead letters", "stall (s)"
HEADER += "recovery (s)", "request (s)"


@dataclasses.dataclass
class Ending:
    """When the operator ended an incident, and the number of rows that were written before a rewind."""

    at: float = dataclasses.field(default_factory=time.time)
    rewound_rows: int = 0


async def bad_deploy(service, halfway, roots=(commands.ROOT, commands.ROOT)):
    await service.deploy("--wrongly-reject", "gift", roots=roots)
    await service.order_many(150, "gift")
    await halfway()
    await service.order_many(150, "gift")
    await service.catch_up()
    await service.deploy()
    ending = Ending()
    await asyncio.gather(*[service.command("replay", topic) for topic in service.dead_letter_topics.values()])
    return ending


async def table_lock(service, halfway):
    async with service.pool.acquire() as connection, connection.transaction():
        await connection.execute(f"LOCK TABLE {service.name}")
        await asyncio.sleep(3 * MINUTE)
        await halfway()
        await asyncio.sleep(3 * MINUTE)
    return Ending()


async def pause_and_rewind(service, halfway):
    await service.pool.execute(SLOW_INSERTS.format(service.name))
    await service.order_many(400)
    backlog = list(service.orders)
    await service.on_groups("pause")
    rows = await service.count_writes()
    assert len(await service.missing(backlog)) == len(KINDS), "a group had no backlog"
    await service.pool.execute(f"DROP TRIGGER delay ON {service.name}")
    await service.deploy()
    await halfway()
    await service.on_groups("reset", "--to", "1h", "--yes")
    assert await service.count_writes() == rows, "a handler wrote during the pause"
    ending = Ending(rewound_rows=rows)
    await service.on_groups("resume")
    return ending


async def create_dead_letter_topics(service):
    await service.order("invalid")
    await service.catch_up()


@contextlib.asynccontextmanager
async def invalid_orders(service):
    async def send():
        while True:
            service.order("invalid")
            await asyncio.sleep(MINUTE / 4)

    before = await service.count_dead_letters()
    sending = asyncio.create_task(send())
    try:
        yield
    finally:
        sending.cancel()
    assert await service.count_dead_letters() == before, "a dead-letter topic accepted a write"


async def denied_dead_letters(service, halfway):
    await create_dead_letter_topics(service)
    topics = "--resource", "topic", "--pattern", "prefixed", "--name", f"dlq.{service.name}-"
    acl = "--principal", "User:ANONYMOUS", *topics
    denial = *acl, "--operation", "write", "--permission", "deny"
    await service.command("acls", "add", *acl, "--operation", "all")
    await service.command("acls", "add", *denial)
    async with invalid_orders(service):
        await asyncio.sleep(2.5 * MINUTE)
        await halfway()
        await asyncio.sleep(2.5 * MINUTE)
    ending = Ending()
    await service.command("acls", "remove", *denial, "--exact", "--yes")
    return ending


async def under_replicated_dead_letters(service, halfway):
    """The kill itself makes the topics refuse writes, with a retriable error."""

    async def require_replicas(count):
        for topic in service.dead_letter_topics.values():
            await service.command("configs", "set", "topic", topic, f"min.insync.replicas={count}", "--yes")

    await create_dead_letter_topics(service)
    await require_replicas(3)
    await halfway()
    # Until the broker is fenced, the leaders still append records.
    await service.catch_up()
    async with invalid_orders(service):
        await asyncio.sleep(5 * MINUTE)
    ending = Ending()
    await require_replicas(2)
    return ending


def count_reordered(numbers):
    """Count the first writes that follow a later order of the same customer."""
    latest = {}
    reordered = 0
    for number in dict.fromkeys(numbers):
        customer = number % CUSTOMERS
        reordered += number < latest.get(customer, 0)
        latest[customer] = max(number, latest.get(customer, 0))
    return reordered


class Trial:
    def __init__(self, kafka, zookeeper, database, directory):
        self._kafka = kafka
        self._deploy = functools.partial(
            Deployment, kafka=kafka, zookeeper=zookeeper, database=database, directory=directory
        )
        self._ready_for_kill = []
        self._is_killed = asyncio.Event()
        self._tasks = []
        self.rows = []
        self.notes = []
        self.failures = []

    def add(self, name, incident, start=0, kill=False):
        """Start the incident's service after `start` seconds. Without `kill`, it ends before the broker is killed."""
        is_ready = asyncio.Event()
        self._ready_for_kill.append(is_ready)

        async def halfway():
            if kill:
                is_ready.set()
                await self._is_killed.wait()

        async def run():
            await asyncio.sleep(start)
            async with contextlib.aclosing(self._deploy(name)) as service:
                try:
                    await self._run(service, incident, halfway)
                except Exception:
                    # The other incidents continue.
                    self.failures.append(f"{name}: {traceback.format_exc()}")
                    service.log(self.failures[-1])
            is_ready.set()

        self._tasks.append(asyncio.create_task(run()))

    async def finish(self):
        for is_ready in self._ready_for_kill:
            await is_ready.wait()
        self._kafka.kill(VICTIM)
        self.notes.append(f"Broker {VICTIM} was killed at {time.strftime('%X')}.")
        self._is_killed.set()
        await asyncio.gather(*self._tasks)

    async def _run(self, service, incident, halfway):
        await service.start()
        service.log("the incident begins")
        began = time.time()
        ending = await incident(service, halfway)
        service.log("the incident has ended")
        self.notes.append(f"{service.name}: lasted {ending.at - began:.0f} s")
        await service.catch_up(("book", "gift"), ending.rewound_rows)
        await service.stop()
        assert service.failed_requests == []
        if service.failed_probes:
            self.notes.append(f"{service.name}: failed probes: {dict(service.failed_probes)}")
        all_writes = await service.writes()
        final_writes = await service.writes(ending.rewound_rows)
        dead_letters = await service.dead_letters()
        for kind in KINDS:
            self._check(service, kind, ending, all_writes[kind], final_writes[kind], dead_letters[kind])

    def _check(self, service, kind, ending, writes, final_writes, dead_letters):
        """Add the group's row. A stall lasts from an order to its first write, and replayed orders are exempt."""
        valid = {order.number: order for order in service.orders if order.item != "invalid"}
        rejected = {order.number for order in service.orders if order.item != "book"}
        first_written = dict(reversed(writes))
        finally_written = dict(reversed(final_writes))
        lost = valid.keys() - finally_written.keys()

        # A rewind repeats records on purpose, so the writes before and after it are counted separately.
        phases = writes[: len(writes) - len(final_writes)], final_writes
        repeats = sum(len(phase) - len(dict(phase)) for phase in phases)
        reordered = sum(count_reordered(number for number, _ in phase if number not in rejected) for phase in phases)
        stall = max(at - valid[number].sent_at for number, at in first_written.items() if number not in rejected)
        recovery = max(at - ending.at for number, at in finally_written.items() if valid[number].sent_at < ending.at)
        seconds = [f"{each:.1f}" for each in (stall, recovery, service.longest_request)]
        letters = f"{len(dead_letters)} of {len(rejected)}"
        self.rows.append((service.name, kind, len(valid), len(lost), repeats, reordered, letters, *seconds))

        if lost:
            self.failures.append(f"{service.groups[kind]} lost the orders {sorted(lost)}")
        if wrong := rejected.symmetric_difference(dead_letters):
            self.failures.append(f"{service.groups[kind]} has missing or unexpected dead letters: {sorted(wrong)}")


@pytest.mark.release
@pytest.mark.timeout(1800)
def test_incidents_fail_no_request_and_lose_no_record(zookeeper, broker_outage, tmp_path, record_property):
    needs.kafka()
    (tmp_path / "0.21").mkdir()
    old = earlier_version.export(str(tmp_path / "0.21"), earlier_version.RELEASE_0_21)
    mixed_deploy = functools.partial(bad_deploy, roots=(commands.ROOT, old))

    async def main(kafka, database):
        trial = Trial(kafka, zookeeper.address, database, tmp_path)
        trial.add("lock", table_lock)
        trial.add("denied", denied_dead_letters)
        trial.add("deploy", bad_deploy, start=0.5 * MINUTE)
        trial.add("pause", pause_and_rewind, start=1.5 * MINUTE)
        # These are halfway at about the time when those above have ended.
        trial.add("lock_kill", table_lock, start=3.3 * MINUTE, kill=True)
        trial.add("denied_kill", denied_dead_letters, start=3.7 * MINUTE, kill=True)
        trial.add("deploy_kill", bad_deploy, start=4.5 * MINUTE, kill=True)
        trial.add("deploy_kill_0_21", mixed_deploy, start=4.8 * MINUTE, kill=True)
        trial.add("pause_kill", pause_and_rewind, start=5.1 * MINUTE, kill=True)
        trial.add("under_replicated_kill", under_replicated_dead_letters, start=5.6 * MINUTE, kill=True)
        await trial.finish()
        return trial

    with running_postgres() as database, KafkaServers(brokers=3, config=BROKER_CONFIG) as kafka:
        trial = asyncio.run(main(kafka, database))
    table = [ROW.format(*row) for row in [HEADER, *sorted(trial.rows)]]
    record_property("figures", "\n".join(table + sorted(trial.notes)))
    assert not trial.failures, "\n".join([*trial.failures, f"The logs are in {tmp_path}."])
