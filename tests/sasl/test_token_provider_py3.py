"""TokenProvider with cancellation, several event loops, threads and forks."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from kiel.sasl import TokenProvider
from tests.support import token_issuer
from tests.support.secrets import PASSWORD
from tests.support.token_issuer import CLIENT_ID, HANG, TokenIssuer
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def get_token(provider):
    async def main():
        return await provider()

    return asyncio.run(main())


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_cancellation_at_any_step_closes_the_socket(host):
    async def main():
        with TokenIssuer() as issuer:
            issuer.reply = HANG
            provider = TokenProvider(issuer.url.replace("127.0.0.1", host), CLIENT_ID, PASSWORD, timeout_ms=600000)
            for steps in range(25):
                lease = provider()
                for _ in range(steps):
                    await asyncio.sleep(0)
                assert lease.cancel()
                await asyncio.sleep(0)
            issuer.reply = None
            assert await provider() in issuer.tokens
            await until(lambda: not issuer.streams and len(asyncio.all_tasks()) == 1)

    asyncio.run(main())


def test_cancelled_caller_does_not_affect_another():
    async def main():
        with TokenIssuer() as issuer:
            provider = TokenProvider(issuer.url, CLIENT_ID, PASSWORD)
            cancelled, waiting = provider(), provider()
            cancelled.cancel()
            assert [await waiting] == issuer.tokens

    asyncio.run(main())


def test_threads_and_later_event_loops_share_the_token():
    with token_issuer.in_thread() as issuer, ThreadPoolExecutor(4) as threads:
        provider = TokenProvider(issuer.url, CLIENT_ID, PASSWORD)
        first = threads.submit(get_token, provider).result()
        assert set(threads.map(get_token, [provider] * 8)) | {get_token(provider)} == {first}
        assert len(issuer.requests) == 1


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_and_another_loop_do_not_wait_for_a_pending_request():
    with token_issuer.in_thread() as issuer:
        issuer.reply = HANG
        provider = TokenProvider(issuer.url, CLIENT_ID, PASSWORD, timeout_ms=600000)

        async def start():
            lease = provider()
            await until(lambda: issuer.requests)
            await asyncio.sleep(0.05)
            return [lease]

        async def cancel(lease):
            lease.cancel()
            await until(lambda: not issuer.streams)
            # The aborted request fails through several coroutines, each in its own iteration.
            for _ in range(50):
                await asyncio.sleep(0)

        loop = asyncio.new_event_loop()
        (pending,) = loop.run_until_complete(start())
        issuer.reply = None
        child = os.fork()
        if child == 0:
            try:
                os._exit(0 if get_token(provider) else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert get_token(provider) == issuer.tokens[1]
        loop.run_until_complete(cancel(pending))
        loop.close()
