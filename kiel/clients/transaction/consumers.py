"""The consumers that take part in a transaction: validates them and sends their offsets."""

import six
from tornado import gen

from kiel import settings
from kiel.clients import internal_api
from kiel.clients.group import GroupConsumer
from kiel.exc import ConfigurationError, KielError, TransactionAbortedError, UsageError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Iterable, Iterator, List, Optional, Union  # noqa: F401

    from kiel.consuming.delivered_offsets import TransactionOwner  # noqa: F401
    from kiel.coordination.transaction_input import TransactionInput  # noqa: F401
    from kiel.producing.transaction_manager import TransactionManager  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401


class TransactionConsumers(object):
    """Holds one TransactionInput per consumer; iteration yields them.

    `consumer` and `topics` are the arguments of ``Producer.transaction()``. ``owner`` is the caller of ``begin()``.
    """

    def __init__(self, manager, consumer, topics):
        # type: (TransactionManager, Optional[GroupConsumer], Optional[Iterable[str]]) -> None
        if consumer is not None:
            check_consumer(consumer)
        self._manager = manager
        self._consumer = consumer
        self._topics = None if topics is None else _checked_topics(consumer, topics)
        self.owner = None  # type: Optional[TransactionOwner]
        # Keyed by id(consumer)
        self._inputs = {}  # type: Dict[int, TransactionInput]

    def __iter__(self):
        # type: () -> Iterator[TransactionInput]
        return iter(self._inputs.values())

    def include(self, consumer):
        # type: (GroupConsumer) -> TransactionInput
        """Return the consumer's input, adding it on first use."""
        if id(consumer) not in self._inputs:
            self._inputs[id(consumer)] = internal_api.transaction_input(consumer)
        source = self._inputs[id(consumer)]
        source.limit(self.owner, self._topics if consumer is self._consumer else None)
        return source

    @gen.coroutine
    def send_offsets(self, consumer, chosen, metadata):
        # type: (GroupConsumer, Optional[Dict[TP, int]], Optional[str]) -> Any
        source = self.include(consumer)
        if chosen is None:
            source.begin(is_late=True)
        try:
            offsets = source.offsets() if chosen is None else source.checked(chosen)
        except KielError as error:
            self._manager.fail(error)
            raise TransactionAbortedError(error)
        if not offsets:
            return
        yield self.commit_offsets(source, offsets, metadata)
        source.sent.update(offsets)

    @gen.coroutine
    def commit_offsets(self, source, offsets, metadata):
        # type: (TransactionInput, Dict[TP, int], Union[str, Dict[TP, str], None]) -> Any
        """Add validated offsets to the transaction, and report a rejection to their TransactionInput."""
        try:
            commits = source.prepare_commit(offsets, metadata)
            yield self._manager.commit_offsets(source.group_name, source.committer, commits, source.may_retry)
        except TransactionAbortedError as error:
            source.refused(error.cause)
            raise


def _checked_topics(consumer, topics):
    # type: (Optional[GroupConsumer], Iterable[str]) -> List[str]
    if consumer is None:
        raise ConfigurationError("topics requires a consumer; use transaction(consumer, topics=[...])")
    names = list(topics) if hasattr(topics, "__iter__") and not isinstance(topics, six.string_types) else []
    if not names:
        raise ConfigurationError("topics must be a non-empty list of topic names, not %s" % settings.describe(topics))
    for name in names:
        internal_api.group_context(consumer).subscription.check(name)
    return names


def check_consumer(consumer):
    # type: (object) -> None
    """Raise unless a transaction can commit this consumer's offsets."""
    if not isinstance(consumer, GroupConsumer):
        text = "a transaction requires a consumer in a group (ManagedConsumer or GroupedConsumer), not a %s"
        raise ConfigurationError(text % type(consumer).__name__)
    consumer.check_usable()
    if consumer.autocommit:
        raise UsageError("a transaction cannot use a consumer that autocommits; create it with autocommit=False")
