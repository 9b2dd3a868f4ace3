"""Creates retry and dead-letter topics and produces records to them."""
from __future__ import annotations

import asyncio
import logging
import re
from typing import Any, Awaitable, Callable, Dict, Iterable, List, Mapping, Optional

from kiel import clock, settings
from kiel.exc import (
    AuthorizationError,
    BrokerError,
    ConfigurationError,
    DeadlineError,
    ProduceError,
    UnsupportedVersionError,
)
from kiel.processing.messages import Message
from kiel.processing.partition import Partition
from kiel.protocol.produce import ProduceRequest

log = logging.getLogger(__name__)

# Topic name prefixes
DEAD_LETTERS, RETRIES = "dlq", "retry"

# The size allowance for the added headers
MORE_BYTES = 64 * 1024
LARGEST, KEPT_MS = "max.message.bytes", "retention.ms"

# The poll interval and timeout while a new topic's metadata propagates
RETRY_SECONDS, PROPAGATION_SECONDS = 0.1, 5.0

# Characters reserved for the suffix when a long name is truncated
ENDING_CHARACTERS = 16

# The first Produce version with record headers. The same Kafka release added metadata requests that do not auto-create
# topics.
HAS_HEADERS = 3


def name_of(kind: str, group: str, topic: str, ending: str = "") -> str:
    """Return the topic name KIND.GROUP.TOPIC, with illegal characters escaped in hexadecimal."""

    def escaped(found: Any) -> str:
        return "".join("-%02x" % each for each in found.group().encode("utf-8"))

    name = re.sub("[^A-Za-z0-9._-]", escaped, "%s.%s.%s" % (kind, group, topic))
    return name[: settings.MOST_TOPIC_CHARACTERS - (ENDING_CHARACTERS if ending else 0)] + ending


class FailureTopics:
    """Owns the clients that manage and write to retry and dead-letter topics.

    ``send`` takes a Message, the input record's Partition and a callback for the RecordMetadata. It returns once the
    message is stored. With transactions, it goes through an Outbox.

    :param producer: an unconnected Producer of bytes
    :param admin: an unconnected Admin, which creates the topics
    """

    def __init__(self, producer: Any, admin: Any) -> None:
        self.producer, self._admin = producer, admin
        self.send: Callable[[Message, Any, Callable[[Any], None]], Awaitable[None]] = self._send
        # {existing topic: a lower bound on its partition count}
        self._known: Dict[str, int] = {}

    async def connect(self) -> None:
        await self._admin.connect()
        await self.producer.connect()

    @property
    def are_possible(self) -> bool:
        """Whether the cluster supports record headers, which these topics require."""
        spoken = self._admin.cluster.spoken_by_all(ProduceRequest.key)
        return spoken is None or spoken >= HAS_HEADERS

    def check(self) -> None:
        """Raise UnsupportedVersionError if the cluster does not support record headers."""
        if not self.are_possible:
            text = "retry and dead-letter topics require record headers (Kafka 0.11 or later); "
            text += "remove retry_later_ms, and set on_failure to 'skip', 'raise' or a callback"
            raise UnsupportedVersionError(text)

    async def list(self) -> List[str]:
        """Return the names of all topics in the cluster."""
        found: List[str] = await self._admin.list_topics()
        return found

    async def find(self, names: Iterable[str], needed: Mapping[str, int]) -> Dict[str, int]:
        """Return {name: partition count} for those of `names` that exist, without creating any.

        Waits until the metadata shows the partition counts in `needed`. On timeout it raises DeadlineError, and the
        next ``prepare`` checks those topics again.
        """
        cluster, wanted = self._admin.cluster, list(names)
        for name in wanted:
            cluster.track(name)
        end = clock.now() + PROPAGATION_SECONDS
        while True:
            await cluster.heal()
            found = {name: len(cluster.topics[name]) for name in wanted if name in cluster.topics}
            lacking = [name for name, least in needed.items() if found.get(name, 0) < least]
            if not lacking:
                return found
            if clock.now() > end:
                for name in lacking:
                    self._known.pop(name, None)
                raise DeadlineError("timed out waiting for metadata for all partitions of topic %s" % lacking[0])
            await asyncio.sleep(RETRY_SECONDS)

    async def prepare(
        self,
        named: Mapping[str, str],
        delays: Optional[Mapping[str, int]] = None,
        needed: Optional[Mapping[str, int]] = None,
    ) -> None:
        """Create the missing topics of `named`, which is {name: source topic}.

        Each gets its source's partition count and replication factor. `delays` is {name: ms} for retry topics: their
        retention is the source's plus the delay (unlimited for 0), and they grow with the source because records keep
        their partition number. `needed` is {name: minimum partition count}.
        """
        missing = {name for name in named if self._known.get(name, 0) < (needed or {}).get(name, 1)}
        existing = set(await self.list()) if missing else set()
        for name in sorted(missing):
            source = (await self._admin.describe_topics(named[name]))[named[name]].partitions
            if name not in existing:
                await self._create(name, named[name], len(source), len(source[0].replicas), (delays or {}).get(name))
            elif delays is not None:
                await self._add_partitions(name, len(source))
            self._known[name] = len(source)

    async def _create(self, name: str, source: str, partitions: int, replicas: int, delay: Optional[int]) -> None:
        try:
            configs = await self._configs(source, delay)
            await self._admin.create_topics(name, partitions, replicas, configs=configs)
        except BrokerError as error:
            if error.name != "TOPIC_ALREADY_EXISTS":
                raise
        except UnsupportedVersionError as error:
            self.check()
            text = "dead-letter or retry topic %s does not exist and could not be created; "
            text += "create it, or change on_failure and retry_later_ms (%s)"
            raise ConfigurationError(text % (name, error))

    async def _configs(self, topic: str, delay: Optional[int]) -> Dict[str, int]:
        """Return configs under which every source record fits and is retained until it is due."""
        try:
            source = (await self._admin.describe_configs("topic", topic, [LARGEST, KEPT_MS]))[topic]
        except (AuthorizationError, UnsupportedVersionError) as error:
            log.info("cannot read the configs of %s; its retry and dead-letter topics use defaults: %s", topic, error)
            return {}
        configs, kept_ms = {LARGEST: int(source[LARGEST].value or 0) + MORE_BYTES}, int(source[KEPT_MS].value or -1)
        if delay is not None:
            configs[KEPT_MS] = kept_ms + delay if kept_ms >= 0 and delay else -1
        return configs

    async def _add_partitions(self, name: str, partitions: int) -> None:
        """Match the source topic's partition count, which may have grown."""
        has = len((await self._admin.describe_topics(name))[name].partitions)
        if has < partitions:
            await self._admin.create_partitions({name: partitions})

    async def put(
        self, name: str, record: Any, headers: List[Any], origin: Optional[Partition] = None,
        partition: Optional[int] = None, stored: Callable[[Any], None] = lambda metadata: None,
    ) -> None:  # fmt: skip
        """Produce the record's key and raw value to topic `name`, and call `stored` with the RecordMetadata.

        `origin` is the input Partition, if this write finishes one of its records.
        """
        try:
            await self.send(Message(name, record.value, record.key, partition, None, headers), origin, stored)
        except ProduceError:
            # The topic may have been deleted.
            self._known.pop(name, None)
            raise

    async def _send(self, message: Message, _: Any, stored: Callable[[Any], None]) -> None:
        stored(await self.producer.produce(*message))

    async def close(self) -> None:
        try:
            # Writes in flight belong to unfinished records, which are redelivered.
            await self.producer.close(timeout_ms=0)
        except DeadlineError as error:
            log.info("process() ended with writes in flight; their input records will be redelivered: %s", error)
        finally:
            await self._admin.close()
