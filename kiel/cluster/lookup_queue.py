"""Combines concurrent topic lookups into shared Metadata requests."""

from collections.abc import Callable
from typing import Any

from tornado import gen
from tornado.concurrent import Future

from kiel.runtime import clock, futures


class LookupQueue:
    """Keeps one request in flight. The topics that are added meanwhile share the next one.

    :param request: requests the metadata of a list of topics, and returns a Future
    :param interval: the minimum number of seconds between the starts of two requests
    :param sleep: returns a Future that resolves after a number of seconds, or earlier if the client closes

    ``running`` is a Future that resolves when the queue is empty.
    """

    def __init__(
        self, request: Callable[[list[str]], Future[Any]], interval: float, sleep: Callable[[float], Future[Any]]
    ) -> None:
        self._request = request
        self._interval = interval
        self._sleep = sleep
        # {topic: Future of its lookup}
        self._queued: dict[str, Future[None]] = {}
        self._in_flight: dict[str, Future[None]] = {}
        self._next_request_at = 0.0
        self.running = futures.resolved(None)

    def __contains__(self, name: str) -> bool:
        return name in self._queued or name in self._in_flight

    def add(self, name: str) -> Future[None]:
        """Return a Future that resolves after the next response about the topic, or raises the request's error."""
        if name in self._in_flight:
            return self._in_flight[name]
        if name not in self._queued:
            self._queued[name] = futures.keep_quiet(Future())
            if self.running.done():
                self.running = self._run()
        return self._queued[name]

    @gen.coroutine
    def _run(self) -> Any:
        while self._queued:
            pause = self._next_request_at - clock.now()
            # Even without a pause, the lookups of one event-loop iteration share a request.
            yield self._sleep(pause) if pause > 0 else gen.moment
            self._next_request_at = clock.now() + self._interval
            self._in_flight = self._queued
            self._queued = {}
            try:
                yield self._request(sorted(self._in_flight))
            except Exception as error:  # The callers raise it.
                for lookup in self._take_in_flight():
                    futures.reject(lookup, error)
            else:
                for lookup in self._take_in_flight():
                    futures.resolve(lookup, None)

    def _take_in_flight(self) -> list[Future[None]]:
        lookups = list(self._in_flight.values())
        self._in_flight = {}
        return lookups
