"""``subscribe()`` and ``unsubscribe()``, for every consumer that has a Subscription."""

import copy
from collections.abc import Callable
from typing import Any

from tornado import gen

from kiel.coordination.subscription import check_name, parse
from kiel.exc import ClosedError, ConfigurationError
from kiel.runtime import escaping, futures
from kiel.serde.serde_arguments import missing_entry
lazy from kiel.coordination.members.member_interface import Member
lazy from kiel.coordination.subscription import Subscription
lazy from kiel.runtime.background_tasks import BackgroundTasks

log = escaping.logger(__name__)

DEPARTURE_CHECK_SECONDS = 0.02


class Subscriber:
    """A mixin for a Client, which must have a ``_subscription``."""

    @futures.public_coroutine
    def subscribe(self, topics: Any) -> None:
        """Replace the subscription with a list of topics or, except in a share group, a compiled regular expression.

        It takes effect immediately, and waits for nothing; await ``wait_until_ready()`` for the new partitions. No more
        records of a removed topic are delivered, and its unacknowledged batch is not committed. You can call it before
        ``connect()``, and from a consume loop, a handler or a callback.

        :raises ConfigurationError: `topics` is invalid, or a running ``process()`` has no deserializer for an added
            topic; the subscription is unchanged

        Further rules:

        - Of concurrent ``subscribe()`` calls, the last wins. A change during an outage stops removed topics at once,
          and reaches the group afterwards.
        - A pending call for a removed topic returns an empty batch. The next one raises ``UsageError`` in a group. On a
          SingleConsumer, it starts the topic again. A ``records(topic)`` loop ends instead, or raises ``UsageError`` if
          it has not reached its ``until``.
        - Without a subscription, a call without a topic waits and returns an empty batch. A ManagedConsumer's
          ``committed()`` times out before its first subscription.
        - A topic that is removed and added again is like any added topic: its pauses and its uncommitted position are
          gone.
        - :meth:`~kiel.ManagedConsumer.unsubscribe` makes even a static member leave its group, also if you cancel the
          call.
        - Both calls raise ``ClosedError`` after ``close()``, but do nothing in a handler or callback that ``close()``
          is waiting for.
        - ``process()`` checks the names of an added topic's retry and dead-letter topics in ``subscribe()``. It creates
          them in the background, and ends if that fails.
        - If ACLs hide a pattern's match for more than 30 s, kiel finds it again only at the next metadata refresh.
          Lower ``metadata_max_age_ms``, or subscribe to the topic by name.
        - Members of one group may subscribe to different topics.
        - A ShareConsumer releases the records that it has acquired from a removed topic, which uses one of their
          deliveries.
        - ``subscribe()`` sends no request. kiel logs a missing topic later, and ``wait_until_ready()`` or the next call
          raises a broker's refusal.
        - On a SingleConsumer with ``partitions``, calls without a topic read those partitions, and accept ``start``.
        - kiel logs a warning while a pattern matches nothing.
        - A SingleConsumer keeps nothing of a removed topic, so a server can subscribe to and drop any number of them.
          ``examples/chat.py`` is a chat server whose rooms are topics.
        """
        self._subscribe(topics)

    @futures.public_coroutine
    def unsubscribe(self: Any) -> Any:
        """Remove all topics. A group member commits and leaves its group, and ``subscribe`` makes it join again.

        The call waits for that, except in a handler or a rebalance callback. A GroupedConsumer releases its
        partitions, but keeps its member znode.
        """
        if self._may_change():
            self._replace(None)
            yield self._departure()

    def _subscribe(self: Any, topics: Any) -> None:
        if not self._may_change():
            return
        if topics is None or (isinstance(topics, (list, tuple, set, frozenset)) and not topics):
            raise ConfigurationError("subscribe() requires at least one topic; call unsubscribe() to remove them all")
        self._check_topics(topics)
        _, listed = parse(topics)
        added = sorted(listed.difference(self._subscription.topics))
        for topic in added:
            check_name(topic)
        for topic in added:
            self._check_deserializers(topic)
        self._replace(topics)

    def _check_deserializers(self: Any, topic: str) -> None:
        """This only warns, because the application may still add the entry before the topic's first record."""
        error = missing_entry(self, topic)
        if error is not None:
            log.warning("subscribe(): %s", error)

    def _replace(self: Any, topics: Any) -> None:
        subscription = self._subscription
        before = copy.copy(subscription)
        subscription.replace(topics)

        def is_kept(topic: str) -> bool:
            return bool(subscription.covers(topic) or not before.covers(topic))

        if not subscription.on_change:
            self._stop_before_connection(is_kept, {topic for topic in before.topics if not is_kept(topic)})

    def _stop_before_connection(self: Any, is_kept: Callable[[str], bool], removed: set[str]) -> None:
        """End the removed topics' calls and pauses. Once connected, a listener of the Subscription does that."""
        self._assignment.stop_delivering(is_kept, removed)

    def _may_change(self: Any) -> bool:
        """A handler or callback that close() waits for must not fail, so its change is ignored."""
        if self.closing and not self._is_calling_back():
            raise ClosedError("this %s is closed" % type(self).__name__)
        self._check_process()
        return not self.closing

    def _is_calling_back(self) -> bool:
        """Whether the caller may be a handler or a callback that a revocation waits for."""
        return False

    def _check_topics(self: Any, topics: Any) -> None:
        """Raise ConfigurationError if this consumer cannot subscribe to these topics."""
        self._engine.check_topics(topics)

    @gen.coroutine
    def _departure(self) -> Any:
        """Wait until the consumer has given up its partitions, unless that would wait for the caller."""


@gen.coroutine
def until_departed(
    client: Any, subscription: Subscription, tasks: BackgroundTasks, member: Callable[[], Member]
) -> Any:
    """Wait until the current ``member()`` has left its group, or the client has subscribed again or is closing."""
    while subscription.is_empty and not (client.closing or member().has_departed()):
        yield tasks.sleep_unless_closing(DEPARTURE_CHECK_SECONDS)
