"""Waits for admin changes, which reach brokers only after the controller has acknowledged them. Python 3 only."""

import asyncio

import kiel
from kiel import clock


async def eventually(call, expected):
    """Repeat `call` until its result equals or satisfies `expected`, and return that result."""
    deadline = clock.now() + 60
    while True:
        try:
            result = await call()
        except kiel.BrokerError as error:
            result = error
        else:
            if expected(result) if callable(expected) else result == expected:
                return result
        assert clock.now() < deadline, "the last result was %r" % (result,)
        await asyncio.sleep(0.05)


async def grant(servers, acls):
    """Create ACLs as the superuser, and wait until they apply."""
    async with kiel.Admin(servers.bootstrap) as admin:
        await admin.create_acls(acls)
        await eventually(admin.list_acls, set(acls).issubset)
