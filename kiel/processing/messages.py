"""What handlers give to be sent."""
from __future__ import annotations

from typing import Any, Callable, List, NamedTuple, Optional

from kiel.exc import ConfigurationError, UsageError
from kiel.processing.callback_results import RefusedResultError


class Message(NamedTuple):
    """An output record that a ``process()`` handler returns. Its fields are the arguments of ``Producer.produce``.

    It requires a `transactional_id`, and is produced in the transaction that commits the input record's offset.
    """

    topic: str
    message: Any
    key: Any = None
    partition: Optional[int] = None
    timestamp: Any = None
    headers: Any = None


class NotSentError(UsageError):
    """A handler has given what can't be sent: it is no message, or there is nothing that would send it."""


def are_any(result: Any) -> bool:
    """Whether a handler has given messages."""
    return isinstance(result, Message) or isinstance(result, list) and any(isinstance(each, Message) for each in result)


def to_messages(result: Any, serialize: Callable[[Any], Any]) -> List[Message]:
    """What a handler has given, a Message, a list of them or None, with values as they are sent."""
    messages = [] if result is None else [result] if isinstance(result, Message) else result
    if not isinstance(messages, (list, tuple)) or not all(isinstance(each, Message) for each in messages):
        text = "a transactional handler must return kiel.Message(topic, message), a list of them or None, not a %s"
        raise NotSentError(text % type(result).__name__)
    try:
        return [each if each.message is None else each._replace(message=serialize(each.message)) for each in messages]
    except ConfigurationError as error:
        raise RefusedResultError(str(error)) from error
