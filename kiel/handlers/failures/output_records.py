"""Output records that handlers return."""

from collections.abc import Callable
from typing import Any, NamedTuple

from kiel.exc import ConfigurationError, UsageError
from kiel.handlers.failures.callback_results import RefusedResultError
from kiel.runtime import futures
from kiel.serde.interface import Deferred, NotReady, encoded


class Message(NamedTuple):
    """An output record that a ``process()`` handler returns. Its fields are the arguments of ``Producer.produce``.

    It requires a `transactional_id`, and is produced in the transaction that commits the input record's offset.
    """

    topic: str
    message: Any
    key: Any = None
    partition: int | None = None
    timestamp: Any = None
    headers: Any = None


class NotSentError(UsageError):
    """A handler's result cannot be produced: it is not a Message, or process() is not transactional."""


def has_messages(result: Any, depth: int = 2) -> bool:
    """Whether a handler's result contains a Message. The results of a list of coroutines are a second level."""
    if isinstance(result, Message):
        return True
    return depth > 0 and isinstance(result, (list, tuple)) and any(has_messages(each, depth - 1) for each in result)


def to_messages(result: Any, serialize: Callable[[Message], Message]) -> list[Message]:
    """Convert a handler's result (a Message or a list of them) to a list of serialized Messages."""
    messages = [result] if isinstance(result, Message) else result
    if not isinstance(messages, (list, tuple)) or not all(isinstance(each, Message) for each in messages):
        text = "a transactional handler must return kiel.Message(topic, message), a list of them or None, not a %s"
        raise NotSentError(text % type(result).__name__)
    try:
        return [serialize(each) for each in messages]
    except ConfigurationError as error:
        raise RefusedResultError(str(error)) from error


async def with_schema_ids(messages: list[Message]) -> list[Message]:
    """Wait until every key and value is bytes. They join a transaction only then, so an outage aborts none."""
    for index, each in enumerate(messages):
        while type(each.message) is Deferred or type(each.key) is Deferred:
            try:
                each = each._replace(message=encoded(each.message), key=encoded(each.key))
                messages[index] = each
            except NotReady as error:
                try:
                    await futures.shielded(error.future)
                finally:
                    await error.cancel()
    return messages
