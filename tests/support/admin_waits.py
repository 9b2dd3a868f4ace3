"""Waits for admin changes, which reach brokers only after the controller has acknowledged them."""

import kiel
from tests.support.waiting import until


def until_response(request, expected, retry_on=kiel.BrokerError):
    """Repeat `request` until its result equals or satisfies `expected`, and return that result."""

    def is_expected(result):
        return expected(result) if callable(expected) else result == expected

    return until(request, 100, accept=is_expected, retry_on=retry_on, interval=0.05)


async def grant(servers, acls):
    """Create ACLs as the superuser, and wait until they apply."""
    async with kiel.Admin(servers.bootstrap) as admin:
        await admin.create_acls(acls)
        await until_response(admin.list_acls, set(acls).issubset)
