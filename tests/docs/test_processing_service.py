"""Runs a web application with process(), as docs/processing.rst describes it, in a separate process."""

import asyncio
import signal

import pytest
from tornado import httpclient

from tests.docs.processing_service import SERVICE
from tests.docs.web_application import WebApplication
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def test_service_bills_orders_and_shuts_down_gracefully(kiel_cluster):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)
    application = WebApplication(SERVICE, kiel_cluster.brokers[0])

    async def is_ready():
        try:
            return await application.fetch_json("/health/ready") is not None
        except httpclient.HTTPClientError as error:
            assert error.code == 503
            return False

    async def has_billed():
        return "billed" in application.log()

    async def scenario():
        await until(is_ready, interval=0.02, describe=application.log)
        assert await application.fetch_json("/health/alive") is not None
        assert await application.fetch_json("/orders", "item=book") == {"item": "book"}
        await until(has_billed, interval=0.02, describe=application.log)

    try:
        asyncio.run(scenario())
        assert application.stop(signal.SIGTERM) == 0
        lines = [line for line in application.log().splitlines() if not line.startswith("503 GET /health/ready")]
        assert lines == ["billed: {'item': 'book'}"]
    finally:
        application.close()
    kiel_cluster.wait_until_caught_up("billing", "orders")


def test_service_exits_when_its_worker_fails(kiel_cluster):
    for topic in "orders", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)

    async def scenario(application):
        async def has_exited():
            return not application.running

        async def has_billed():
            return "billed" in application.log()

        await until(lambda: application.fetch_json("/health/alive"), interval=0.02, describe=application.log)
        await application.fetch_json("/orders", "item=book")
        await until(has_billed, interval=0.02, describe=application.log)
        kiel_cluster.push_errors("fetch", ["TOPIC_AUTHORIZATION_FAILED"] * 10)
        await until(has_exited, interval=0.02, describe=application.log)

    application = WebApplication(SERVICE, kiel_cluster.brokers[0])
    try:
        asyncio.run(scenario(application))
        assert application.stop() == 1
        assert application.log().splitlines()[-1].startswith("kiel.exc.AuthorizationError: ")
    finally:
        application.close()
