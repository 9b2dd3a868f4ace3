"""Writes permanently failed records to the dead-letter topic, ``dlq.GROUP.TOPIC``."""
from __future__ import annotations

import time
import traceback
from typing import Any, Dict, List, Optional, Tuple

from kiel.exc import ProduceError, RecordTooLargeError
from kiel.processing import retry_topics
from kiel.processing.events import message_of
from kiel.processing.failure_topics import DEAD_LETTERS, FailureTopics, name_of
from kiel.processing.partition import Partition

# Headers keep this much of the start of an error message and of the end of its traceback.
ERROR_CHARACTERS = 4096

# Header prefixes: Kafka's standard dead-letter headers (KIP-1191), and kiel's own
KAFKA, KIEL = "__dlq.errors.", "kiel."
# The headers that identify the original record and its error
ORIGIN_FIELDS = "topic", "partition", "offset"
ERROR_TYPE, ERROR_MESSAGE = KIEL + "error.type", KAFKA + "message"


def topic_of(group: str, topic: str) -> str:
    """Return the name of the dead-letter topic."""
    return name_of(DEAD_LETTERS, group, topic)


def headers_of(record: Any, group: str, attempts: int, error: BaseException, with_traceback: bool = True) -> List[Any]:
    """Return the record's headers followed by those that describe its origin and failure."""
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
    """Return a dead letter's original record and the headers for replaying it through a retry topic.

    Raises ValueError if the record is not a dead letter.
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
    """The dead-letter topics of the consumer group named `group`."""

    def __init__(self, group: str, topics: FailureTopics) -> None:
        self._group, self._topics = group, topics

    async def prepare(self, topics: List[str]) -> None:
        """Create the missing dead-letter topics for these source topics."""
        await self._topics.prepare({topic_of(self._group, topic): topic for topic in topics})

    async def put(self, record: Any, attempts: int, error: BaseException, origin: Partition) -> None:
        """Produce a dead letter with the record's key, raw value and headers. Raises KielError on failure."""
        await self.prepare([record.topic])
        name = topic_of(self._group, record.topic)
        try:
            await self._topics.put(name, record, headers_of(record, self._group, attempts, error), origin)
        except ProduceError as failure:
            if not isinstance(failure.cause, RecordTooLargeError):
                raise
            headers = headers_of(record, self._group, attempts, error, with_traceback=False)
            await self._topics.put(name, record, headers, origin)
