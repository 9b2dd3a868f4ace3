"""Caches the results of asynchronous lookups for synchronous callers.

Callers drive the retries: a lookup makes another attempt only while a caller still needs it. An attempt belongs to the
caller that started it, so the cache needs no closing.
"""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Hashable
from typing import Any

from kiel.exc import KielError, SchemaError, SchemaMismatchError
from kiel.runtime import backoff, clock, futures
from kiel.serde.interface import NotReady

FIRST_BACKOFF_SECONDS = 0.1
MAX_BACKOFF_SECONDS = 5.0
MIN_POLL_SECONDS = 0.005
MAX_POLL_SECONDS = 1.0
REFUSAL_SECONDS = 30.0
# Beyond this many unresolved lookups, refused and abandoned ones are evicted.
MAX_UNRESOLVED = 1024

type Operation[T] = Callable[[], Awaitable[T]]


class RegistryUnavailable(KielError):
    """An attempt failed for a reason that says nothing about the schema."""


class NotRegistered(KielError):
    """The registry has no such schema, subject or version."""

    def refusal(self, what: str) -> KielError:
        return SchemaError(f"cannot find {what}: {self}")


class UnknownSchemaId(NotRegistered):
    """An id comes from the record, so unlike a missing reference, it can make the record a bad one."""

    def refusal(self, what: str) -> KielError:
        return SchemaMismatchError(f"cannot find {what}: {self}, or set missing_ms=None to keep waiting")


class SchemaLookup:
    """One unresolved lookup. ``refusal`` is its permanent error, or None."""

    def __init__[T](
        self, what: str, operation: Operation[T], missing_seconds: float, store: Callable[[T], None]
    ) -> None:
        self._what = what
        self._operation = operation
        self._missing_left = missing_seconds
        self._store = store
        self._began = clock.now()
        self._failed_at = self._began
        self._retry_at = self._began
        self._used_at = self._began
        self._attempts = 0
        self._expires_at = math.inf
        self._error: Exception | None = None
        self._waits: dict[asyncio.AbstractEventLoop, asyncio.Future[None]] = {}
        self.refusal: KielError | None = None

    @property
    def is_expired(self) -> bool:
        """Whether its refusal is out of date. That time starts when it is first raised, so slow callers see it too."""
        return clock.now() > self._expires_at

    @property
    def is_abandoned(self) -> bool:
        return clock.now() - self._used_at > REFUSAL_SECONDS

    def poll(self) -> KielError:
        """Start an attempt if one is due, and return the error for the caller to raise."""
        if self.refusal is not None:
            self._expires_at = min(self._expires_at, clock.now() + REFUSAL_SECONDS)
            # A shared exception would accumulate tracebacks.
            return type(self.refusal)(str(self.refusal))
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return SchemaError(f"{self._what} is not cached, and fetching it requires a running event loop")
        now = clock.now()
        self._used_at = now
        wait = self._waits.get(loop)
        requests = []
        if wait is None or wait.done():
            wait = loop.create_future()
            # Other threads may be reading the dict, so it is replaced.
            self._waits = {**{other: each for other, each in self._waits.items() if not other.is_closed()}, loop: wait}
            if now < self._retry_at:
                loop.call_later(self._retry_at - now, futures.resolve, wait, None)
            else:
                requests.append(loop.create_task(self._attempt()))
                requests[0].add_done_callback(lambda _: futures.resolve(wait, None))
        seconds = max(self._retry_at - now, min((now - self._began) / 4, MAX_POLL_SECONDS), MIN_POLL_SECONDS)
        text = f"waiting for {self._what}" + (f": {self._error}" if self._error else "")
        return NotReady(text, wait, seconds * 1000, self._attempts, requests)

    async def _attempt(self) -> None:
        if isinstance(self._error, NotRegistered):
            # An outage does not count towards missing_ms.
            self._missing_left -= clock.now() - self._failed_at
            self._failed_at = clock.now()
        try:
            self._store(await self._operation())
        except RegistryUnavailable as error:
            self._back_off(error, MAX_BACKOFF_SECONDS)
        except NotRegistered as error:
            if self._missing_left > 0:
                self._back_off(error, self._missing_left)
            else:
                self.refusal = error.refusal(self._what)
        except SchemaError as error:
            self.refusal = error
        except Exception as error:  # Callers must see every failure, and must not blame the record.
            self.refusal = SchemaError(f"cannot load {self._what}: {error!r}")
        self._used_at = clock.now()

    def _back_off(self, error: Exception, limit: float) -> None:
        delay = backoff.delay(self._attempts, FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, random.random())
        self._error = error
        self._failed_at = clock.now()
        self._retry_at = self._failed_at + min(delay, limit)
        self._attempts += 1


class LookupCache:
    """Results never expire, and all callers of one key share its attempts."""

    def __init__(self) -> None:
        self._results: dict[Hashable, Any] = {}
        self._unresolved: dict[Hashable, SchemaLookup] = {}
        self._evict_at = MAX_UNRESOLVED

    def get[T](self, key: Hashable, what: str, operation: Operation[T], missing_seconds: float = 0) -> T:
        """Return the result, or raise NotReady or the refusal. `what` names the result in messages."""
        if key in self._results:
            return self._results[key]

        def store(result: T) -> None:
            self._results[key] = result
            self._unresolved.pop(key, None)

        lookup = self._unresolved.get(key)
        if lookup is None or lookup.is_expired:
            if len(self._unresolved) >= self._evict_at:
                self._evict()
            lookup = SchemaLookup(what, operation, missing_seconds, store)
            self._unresolved[key] = lookup
        raise lookup.poll()

    def has_capacity(self, key: Hashable) -> bool:
        """Whether a speculative lookup of `key` stays within the limit."""
        return key in self._unresolved or len(self._unresolved) < MAX_UNRESOLVED

    def _evict(self) -> None:
        for key, lookup in list(self._unresolved.items()):
            if lookup.is_abandoned or (lookup.refusal is not None and len(self._unresolved) > MAX_UNRESOLVED // 2):
                self._unresolved.pop(key, None)
        # Evicting a lookup that a partition waits for would restart its missing_ms.
        self._evict_at = max(MAX_UNRESOLVED, 2 * len(self._unresolved))
