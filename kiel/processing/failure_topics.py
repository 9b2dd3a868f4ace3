"""Topics that process() writes to, beside those that it reads: it makes them, and puts records into them."""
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

# What the names of the topics begin with
DEAD_LETTERS, RETRIES = "dlq", "retry"

# The records are that much larger than they were, with their new headers.
MORE_BYTES = 64 * 1024
LARGEST, KEPT_MS = "max.message.bytes", "retention.ms"

# Brokers that haven't heard of a topic yet are asked again so soon, and hear of it within a time.
RETRY_SECONDS, PROPAGATION_SECONDS = 0.1, 5.0

# So much of a long name is left for its ending.
ENDING_CHARACTERS = 16

# From this version of Produce on records can have headers. (The same Kafka lets clients ask for topics without making
# them.)
HAS_HEADERS = 3


def name_of(kind: str, group: str, topic: str, ending: str = "") -> str:
    """The name of such a topic, KIND.GROUP.TOPIC; what no topic's name can have is in hexadecimal."""

    def escaped(found: Any) -> str:
        return "".join("-%02x" % each for each in found.group().encode("utf-8"))

    name = re.sub("[^A-Za-z0-9._-]", escaped, "%s.%s.%s" % (kind, group, topic))
    return name[: settings.MOST_TOPIC_CHARACTERS - (ENDING_CHARACTERS if ending else 0)] + ending


class FailureTopics:
    """:param producer: a Producer of bytes that isn't connected yet
    :param admin: an Admin that isn't connected yet: it makes the topics

    ``send`` takes a Message, the Partition of the record that it comes of, and what is to be called with its
    RecordMetadata; it ends when the message is stored. (With transactions it goes by an Outbox.)
    """

    def __init__(self, producer: Any, admin: Any) -> None:
        self.producer, self._admin = producer, admin
        self.send: Callable[[Message, Any, Callable[[Any], None]], Awaitable[None]] = self._send
        # {topic that is there: the least number of its partitions}
        self._known: Dict[str, int] = {}

    async def connect(self) -> None:
        await self._admin.connect()
        await self.producer.connect()

    @property
    def are_possible(self) -> bool:
        """Whether records can have headers, which they need there."""
        spoken = self._admin.cluster.spoken_by_all(ProduceRequest.key)
        return spoken is None or spoken >= HAS_HEADERS

    def check(self) -> None:
        """UnsupportedVersionError unless they are."""
        if not self.are_possible:
            text = "retry and dead-letter topics require record headers (Kafka 0.11 or later); "
            text += "remove retry_later_ms, and set on_failure to 'skip', 'raise' or a callback"
            raise UnsupportedVersionError(text)

    async def list(self) -> List[str]:
        """The names of all topics of the cluster."""
        found: List[str] = await self._admin.list_topics()
        return found

    async def find(self, names: Iterable[str], needed: Mapping[str, int]) -> Dict[str, int]:
        """{name: number of partitions} of those of some topics that are there; none is made by that.

        `needed` is {name: how many partitions there are by now}: brokers may take a while to hear of them. After that
        it is a DeadlineError, and ``prepare`` sees to them again.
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
        """Make the topics that aren't there yet: {name: the topic that its records are from}.

        They have as many partitions and replicas as that. Where there are `delays` ({name: ms}), records are kept so
        much longer than there (0: for good), and stay in their partitions. `needed` is {name: how many it has to have}.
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
        """What the topic needs so that each record finds room, and is there when its time comes."""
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
        """The topic that the records are from may have got more partitions."""
        has = len((await self._admin.describe_topics(name))[name].partitions)
        if has < partitions:
            await self._admin.create_partitions({name: partitions})

    async def put(
        self, name: str, record: Any, headers: List[Any], origin: Optional[Partition] = None,
        partition: Optional[int] = None, stored: Callable[[Any], None] = lambda metadata: None,
    ) -> None:  # fmt: skip
        """Put a record there with its own key and value (bytes); `stored` is called with its RecordMetadata.

        `origin` is the Partition that it was read from, where it is to be done by that.
        """
        try:
            await self.send(Message(name, record.value, record.key, partition, None, headers), origin, stored)
        except ProduceError:
            # (Somebody may have deleted the topic.)
            self._known.pop(name, None)
            raise

    async def _send(self, message: Message, _: Any, stored: Callable[[Any], None]) -> None:
        stored(await self.producer.produce(*message))

    async def close(self) -> None:
        try:
            # What is still under way belongs to records that aren't done: they come again.
            await self.producer.close(timeout_ms=0)
        except DeadlineError as error:
            log.info("process() ended with writes in flight; their input records will be redelivered: %s", error)
        finally:
            await self._admin.close()
