"""Where records go that can't be handled: a topic for each topic of each group, ``dlq.GROUP.TOPIC``."""
from __future__ import annotations

import time
import traceback
from typing import Any, Dict, List, Optional, Tuple

from kiel.exc import ProduceError, RecordTooLargeError
from kiel.processing import retry_topics
from kiel.processing.events import message_of
from kiel.processing.failure_topics import DEAD_LETTERS, FailureTopics, name_of
from kiel.processing.partition import Partition

# So much of an error's text is kept, and of its traceback: the end.
ERROR_CHARACTERS = 4096

# What stands before the headers that say where a record comes from, as Kafka's own dead letters have them (KIP-1191),
# and before those that only kiel writes
KAFKA, KIEL = "__dlq.errors.", "kiel."
# What is told of a record's place, and of its error
ORIGIN_FIELDS = "topic", "partition", "offset"
ERROR_TYPE, ERROR_MESSAGE = KIEL + "error.type", KAFKA + "message"


def topic_of(group: str, topic: str) -> str:
    """The name of the topic with the dead letters."""
    return name_of(DEAD_LETTERS, group, topic)


def headers_of(record: Any, group: str, attempts: int, error: BaseException, with_traceback: bool = True) -> List[Any]:
    """The record's own headers, with what has become of it on top."""
    trace = "".join(traceback.format_exception(type(error), error, error.__traceback__))
    fields: Dict[str, Optional[str]] = {
        KAFKA + "topic": record.topic,
        KAFKA + "partition": str(record.partition),
        KAFKA + "offset": str(record.offset),
        KAFKA + "group": group,
        KAFKA + "delivery.count": str(attempts),
        ERROR_MESSAGE: message_of(error)[:ERROR_CHARACTERS],
        ERROR_TYPE: type(error).__name__,
        KIEL + "error.traceback": trace[-ERROR_CHARACTERS:] if with_traceback else None,
        KIEL + "timestamp": str(int(time.time() * 1000)),
        KIEL + "record.timestamp": str(record.timestamp),
    }
    made: List[Tuple[str, Optional[bytes]]] = [(name, value) for name, value in record.headers if name not in fields]
    return made + [(name, text.encode("utf-8", "replace")) for name, text in fields.items() if text is not None]


def sent_again(dead: Any) -> Tuple[Any, List[Tuple[str, Optional[bytes]]]]:
    """A dead letter as the record that it was, and the headers with which a retry topic has it.

    ValueError for a record that is no dead letter.
    """
    fields = {name: value for name, value in dead.headers if name.startswith((KAFKA, KIEL))}
    try:
        topic, partition, offset = [(fields[KAFKA + name] or b"").decode("ascii") for name in ORIGIN_FIELDS]
        timestamp = int(fields.get(KIEL + "record.timestamp") or dead.timestamp)
        own = [(name, value) for name, value in dead.headers if name not in fields]
        record = dead._replace(
            topic=topic, partition=int(partition), offset=int(offset), timestamp=timestamp, headers=own
        )  # fmt: skip
    except (KeyError, ValueError):
        text = "%s[%d] at offset %d is not a dead letter: its __dlq.errors headers are missing or invalid"
        raise ValueError(text % (dead.topic, dead.partition, dead.offset)) from None
    sent_from = b"%d:%d:%d" % (dead.partition, dead.offset, dead.timestamp)
    return record, retry_topics.headers_of(record, 0) + [(retry_topics.SENT_FROM, sent_from)]


class DeadLetters:
    """:param group: the group's name"""

    def __init__(self, group: str, topics: FailureTopics) -> None:
        self._group, self._topics = group, topics

    async def prepare(self, topics: List[str]) -> None:
        """Make what isn't there yet for the dead letters of some topics."""
        await self._topics.prepare({topic_of(self._group, topic): topic for topic in topics})

    async def put(self, record: Any, attempts: int, error: BaseException, origin: Partition) -> None:
        """Keep a record with its own key, value (bytes) and headers; KielError if that can't be done now."""
        await self.prepare([record.topic])
        name = topic_of(self._group, record.topic)
        try:
            await self._topics.put(name, record, headers_of(record, self._group, attempts, error), origin)
        except ProduceError as failure:
            if not isinstance(failure.cause, RecordTooLargeError):
                raise
            headers = headers_of(record, self._group, attempts, error, with_traceback=False)
            await self._topics.put(name, record, headers, origin)
