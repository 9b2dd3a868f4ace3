"""Attaches the engine of ``process()`` to a ShareConsumer."""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

from kiel.clients.group import GroupConsumer
from kiel.clients.internal import internal_api
from kiel.consuming.fetching.deserializer_holds import DeserializerHolds
from kiel.exc import UnknownSettingError
from kiel.handlers.failures.dead_letter_writer import failure_topics
from kiel.handlers.process import options
from kiel.handlers.process.context import ProcessingContext
from kiel.handlers.process.lifecycle import BaseProcessing, Preparation
from kiel.runtime import futures
from kiel.share.fetcher import ShareFetcher
from kiel.share.record_tracker import ShareRecordTracker
from kiel.share.runner import ShareGroupRunner
from kiel.share.unsupported_settings import UNSUPPORTED_OPTIONS
lazy from kiel.share.consumer import ShareConsumer


def _validate(consumer: ShareConsumer, given: dict[str, Any]) -> options.Options:
    """Apply the defaults and checks of a consumer group's process()."""
    parameters = inspect.signature(GroupConsumer.process).parameters.values()
    values = {each.name: each.default for each in parameters if each.default is not each.empty}
    known = sorted(values.keys() - UNSUPPORTED_OPTIONS.keys())
    for name in sorted(given.keys() - known):
        advice = UNSUPPORTED_OPTIONS.get(name, "it accepts " + ", ".join(known))
        raise UnknownSettingError("a share group's process() has no argument %s; %s" % (name, advice))
    chosen = options.Options(consumer.group_name, {**values, **given, "ordering": "unordered"})
    # A record that waits for a thread is locked, so an idle member cannot take it.
    chosen.concurrency = min(chosen.concurrency, chosen.threads)
    return chosen


class ShareProcessing(BaseProcessing[ProcessingContext]):
    """One call of process(). Its runner replaces ``consume`` as the fetcher's receiver."""

    group_kind = "share group"
    _consumer: ShareConsumer
    _runner: ShareGroupRunner | None

    def __init__(
        self,
        consumer: ShareConsumer,
        client_settings: dict[str, Any],
        handler: Callable[..., Any],
        arguments: dict[str, Any],
        fetcher: ShareFetcher,
        holds: DeserializerHolds,
    ) -> None:
        super().__init__(consumer, client_settings, handler, _validate(consumer, arguments))
        self._fetcher = fetcher
        self._holds = holds

    def _new_context(self) -> ProcessingContext:
        topics = failure_topics(self._client_settings)
        tracker = ShareRecordTracker(self._options, self._fetcher)
        durations = internal_api.durations(self._consumer)
        dead_letters = internal_api.dead_letters(self._consumer)
        return ProcessingContext(self._consumer, self._options, topics, durations, self._holds, dead_letters, tracker)

    async def _prepare(self, context: ProcessingContext) -> None:
        await self._consumer.connect()
        if context.dead_letters is not None:
            await context.topics.connect()
            await context.topics.check_other_groups(self._options.names, self._consumer.subscribed, (), True)
            await context.dead_letters.prepare_existing(self._consumer.subscribed)

    async def _run(self, context: ProcessingContext, preparation: Preparation) -> None:
        await preparation.start()
        if self._consumer.closing:
            return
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

    def wind_down(self, handler_deadline: float, deadline: float) -> asyncio.Future[None]:
        """Stop processing. Return a Future that resolves when every record is acknowledged or released."""
        return futures.resolved(None) if self._runner is None else self._runner.drain(handler_deadline, deadline)

    def subscription_changed(self, removed: set[str]) -> None:
        super().subscription_changed(removed)
        if self._runner is not None:
            self._runner.release_topics(removed)
