"""Attaches the engine of ``process()`` to a ShareConsumer."""

from __future__ import annotations

import asyncio
import inspect
from typing import TYPE_CHECKING, Any, Callable, Dict, Optional, Set

from kiel import futures
from kiel.clients import internal_api
from kiel.clients.group import GroupConsumer
from kiel.clients.processing import Preparation, check_failure_topics, failure_topics, metrics_of
from kiel.clients.share.unsupported_settings import UNSUPPORTED_OPTIONS
from kiel.consuming.deserializer_holds import DeserializerHolds
from kiel.exc import UnknownSettingError
from kiel.processing import options
from kiel.processing.base_runner import INITIAL_HEALTH
from kiel.processing.context import ProcessingContext
from kiel.processing.share_group_runner import ShareGroupRunner
from kiel.processing.share_record_tracker import ShareRecordTracker
from kiel.share.fetcher import ShareFetcher

if TYPE_CHECKING:
    from kiel.clients.share import ShareConsumer


def _validate(consumer: ShareConsumer, given: Dict[str, Any]) -> options.Options:
    """Apply the defaults and checks of a consumer group's process()."""
    parameters = inspect.signature(GroupConsumer.process).parameters.values()
    values = {each.name: each.default for each in parameters if each.default is not each.empty}
    known = sorted(values.keys() - UNSUPPORTED_OPTIONS.keys())
    for name in sorted(given.keys() - known):
        advice = UNSUPPORTED_OPTIONS.get(name, "it accepts " + ", ".join(known))
        raise UnknownSettingError("a share group's process() has no argument %s; %s" % (name, advice))
    del values["transactional_id"], values["serializer"], values["key_serializer"]
    chosen = options.Options(consumer, **{**values, **given, "ordering": "unordered"})
    # A record that waits for a thread is locked, so an idle member cannot take it.
    chosen.concurrency = min(chosen.concurrency, chosen.threads)
    return chosen


class ShareProcessing:
    """One call of process()."""

    def __init__(
        self,
        consumer: ShareConsumer,
        fetcher: ShareFetcher,
        holds: DeserializerHolds,
        handler: Callable[..., Any],
        arguments: Dict[str, Any],
    ) -> None:
        self._consumer = consumer
        self._fetcher = fetcher
        self._holds = holds
        self._options = _validate(self._consumer, arguments)
        self._handler = options.check_handler(handler, self._options.executor)
        self._runner: Optional[ShareGroupRunner] = None
        self._preparation: Optional[Preparation] = None

    async def run(self, client_settings: Dict[str, Any]) -> None:
        """Process records until the consumer closes or a fatal error is raised."""
        consumer = self._consumer
        topics = failure_topics(client_settings)
        tracker = ShareRecordTracker(self._options, self._fetcher)
        durations = internal_api.durations(consumer)
        context = ProcessingContext(consumer, self._options, topics, durations, self._holds, tracker)
        self._preparation = Preparation(consumer, context, lambda: self._prepare(context))
        try:
            await self._preparation.start()
            if not consumer.closing:
                await self._run(context)
        finally:
            self._preparation.cancel()
            await topics.close()
        if self._runner is not None:
            await self._runner.finish_close()

    async def _prepare(self, context: ProcessingContext) -> None:
        await self._consumer.connect()
        if context.dead_letters is not None:
            await context.topics.connect()
            await context.topics.check_other_groups(self._options.names, self._consumer.subscribed, (), True)
            await context.dead_letters.prepare_existing(self._consumer.subscribed)

    async def _run(self, context: ProcessingContext) -> None:
        fetcher = self._fetcher
        delivery = internal_api.share_delivery(self._consumer)
        member = delivery.member
        runner = ShareGroupRunner(context, self._handler, fetcher, member)
        self._runner = runner
        fetcher.receiver = runner
        try:
            runner.receive(delivery.suspend())
            await runner.run()
        finally:
            fetcher.receiver = delivery
            fetcher.release_all()
            member.poll_ended()

    def drain(self, handler_deadline: float, deadline: float) -> asyncio.Future[None]:
        """Stop processing. Return a Future that resolves when every record is acknowledged or released."""
        return futures.resolved(None) if self._runner is None else self._runner.drain(handler_deadline, deadline)

    def check_topics(self, topics: Any) -> None:
        """Raise ConfigurationError if process() could not handle this subscription."""
        check_failure_topics(self._options, topics)

    def subscription_changed(self, removed: Set[str]) -> None:
        if self._preparation is not None:
            self._preparation.repeat()
        if self._runner is not None:
            self._runner.release_topics(removed)

    @property
    def is_caller(self) -> bool:
        return self._runner is not None and self._runner.is_caller

    def until_closed(self, close: Callable[[], asyncio.Future[None]]) -> asyncio.Future[None]:
        """Call `close`, and return what its caller may wait for."""
        return close() if self._runner is None else self._runner.until_closed(close)

    def health(self) -> Dict[str, Any]:
        return dict(INITIAL_HEALTH) if self._runner is None else self._runner.health()

    def metrics(self) -> Dict[str, Any]:
        return metrics_of(self.health())
