"""asyncio.run() and shutdown code cancel every task, including a connection's DNS lookup and its token provider."""

import asyncio
import socket

import pytest
from tornado import tcpclient

from kiel import Producer
from kiel.protocol.sasl_authenticate import SaslAuthenticateResponse
from kiel.protocol.sasl_handshake import SaslHandshakeResponse
from kiel.runtime import clock
from kiel.sasl import Mechanism, OAuthBearer
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import until


class Step:
    """A coroutine that connections wait for. After ``hang_once()``, its next call runs until it is cancelled."""

    def __init__(self):
        self.hanging_task = None
        self._hangs = False

    def hang_once(self):
        self._hangs = True

    async def run(self, result):
        if self._hangs:
            self._hangs = False
            self.hanging_task = asyncio.current_task()
            await asyncio.Event().wait()
        return result


def dns_lookup(step, monkeypatch):
    class Resolver:
        def resolve(self, host, port, family):
            return step.run([(socket.AF_INET, ("127.0.0.1", port))])

    monkeypatch.setattr(tcpclient, "Resolver", Resolver)
    return {"address_map": lambda address: address.replace("127.0.0.1", "broker.test")}


def token_provider(step, monkeypatch):
    return {"sasl": OAuthBearer(lambda: step.run("token"))}


def custom_mechanism(step, monkeypatch):
    class Custom(Mechanism):
        name = "CUSTOM"

        def exchange(self, host):
            yield step.run(b"token")

    return {"sasl": Custom()}


each_step = pytest.mark.parametrize(
    "settings_for",
    [
        dns_lookup,
        token_provider,
        custom_mechanism,
    ],
)


def accept_any_token(broker):
    broker.topics = {"events": {0: 1}}
    broker.on("sasl_handshake", lambda call: SaslHandshakeResponse(mechanisms=["OAUTHBEARER", "CUSTOM"]))
    broker.on("sasl_authenticate", lambda call: SaslAuthenticateResponse())


@each_step
def test_cancelled_step_is_retried_without_waiting_for_the_connect_timeout(settings_for, monkeypatch, logbook):
    step = Step()

    async def main():
        with ScriptedBroker() as broker:
            accept_any_token(broker)
            async with Producer(broker.address, **settings_for(step, monkeypatch)) as producer:
                step.hang_once()
                broker.disconnect()
                producing = producer.produce("events", 1)
                await until(lambda: step.hanging_task is not None)
                step.hanging_task.cancel()
                cancelled_at = clock.now()
                await producing
                assert clock.now() - cancelled_at < producer.connect_timeout_ms / 1000 / 2

    asyncio.run(main())
    logbook.expect("the connection attempt was cancelled")


@each_step
def test_step_of_a_closed_client_logs_nothing_when_asyncio_run_cancels_it(settings_for, monkeypatch):
    step = Step()

    async def main():
        with ScriptedBroker() as broker:
            accept_any_token(broker)
            step.hang_once()
            async with Producer(broker.address, connect_in_background=True, **settings_for(step, monkeypatch)):
                await until(lambda: step.hanging_task is not None)

    asyncio.run(main())
    assert step.hanging_task.cancelled()


def test_unclosed_producer_flushes_although_asyncio_run_cancels_its_dns_lookup(cluster, monkeypatch, logbook):
    step = Step()
    producer = Producer(cluster.brokers, **dns_lookup(step, monkeypatch))

    async def main():
        await producer.connect()
        step.hang_once()
        cluster.broker_down()
        cluster.broker_up()
        for number in range(10):
            producer.produce("events", number)
        await until(lambda: step.hanging_task is not None)

    asyncio.run(main())
    assert step.hanging_task.cancelled()
    assert cluster.values("events") == list(range(10))
    logbook.expect("the connection attempt was cancelled (resolve)")
