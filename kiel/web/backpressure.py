"""Turns producer backpressure and retriable errors into HTTP 503 responses."""

import asyncio
from types import TracebackType
from typing import TYPE_CHECKING, Any

from tornado import web

from kiel.exc import BufferFullError, ProduceError, TransactionAbortedError
from kiel.producing.batching import may_pass
from kiel.runtime import escaping

log = escaping.logger(__name__)

UNAVAILABLE = 503


class ProducingMixin(web.RequestHandler if TYPE_CHECKING else object):  # type: ignore[misc]
    """Responds with 503 while Kafka is unavailable: ``class Orders(ProducingMixin, RequestHandler)``.

    It handles BufferFullError and retriable errors, such as a delivery or transaction timeout. The Retry-After header
    is set to ``retry_after_seconds``.
    """

    retry_after_seconds = 1
    _is_full = False

    def send_error(self, status_code: int = 500, **kwargs: Any) -> None:
        if _is_retriable(kwargs.get("exc_info", (None, None))[1]):
            self._is_full = True
            status_code = UNAVAILABLE
        super().send_error(status_code, **kwargs)

    def finish(self, chunk: str | bytes | dict[str, Any] | None = None) -> asyncio.Future[None]:
        if self._is_full:
            # Set here, so that a custom error page has the header too.
            self.set_header("Retry-After", str(self.retry_after_seconds))
        return super().finish(chunk)

    def log_exception(
        self, typ: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None
    ) -> None:
        if _is_retriable(value):
            # Tornado already logs each request, and there are many during an outage.
            log.debug("%s: %s", self._request_summary(), value)
        else:
            super().log_exception(typ, value, tb)


def _is_retriable(error: BaseException | None) -> bool:
    """Whether the same request may succeed later."""
    while isinstance(error, (ProduceError, TransactionAbortedError)) and isinstance(error.cause, Exception):
        error = error.cause
    return isinstance(error, BufferFullError) or may_pass(error)
