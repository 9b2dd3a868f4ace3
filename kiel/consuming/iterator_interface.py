"""The type that ``records()`` returns."""

from collections.abc import AsyncIterator, Awaitable
from typing import Protocol


class ClosableIterator[T](AsyncIterator[T], Protocol):
    """An asynchronous iterator that ``contextlib.aclosing`` accepts."""

    def aclose(self) -> Awaitable[None]: ...
