"""Caches topic metadata, and rejects stale metadata from lagging brokers.

A consumer notices a deleted topic at the topic's next fetch or, for paused and revoked partitions, within
``metadata_max_age_ms``. A KIP-848 member reads the new topic until its next heartbeat, so the next owner may repeat
those records.

When a producer notices a recreated topic, an idempotent producer takes a new id. Before Kafka 3.7, a batch that was
sent to the old topic's leader fails with UncertainError. If the new topic has fewer partitions, records that kiel had
assigned to the removed ones fail immediately. On multi-broker clusters before Kafka 2.8, they fail after
``delivery_timeout_ms``.
"""

import collections
from collections.abc import Callable, Container, Iterator

from kiel.exc import BrokerError, UnknownTopicError
from kiel.protocol import errors
from kiel.protocol.chunked_decoder import finish
from kiel.protocol.primitives import NO_UUID
from kiel.runtime import clock
lazy from kiel.protocol.leaders import LeaderIdAndEpoch
lazy from kiel.protocol.metadata import MetadataResponse, MetadataResponsePartition, MetadataResponseTopic
lazy from kiel.type_aliases import TP

type Claim = str | bytes

# Before this Metadata version (Kafka 2.4), leader epochs may be stale during a reassignment (KAFKA-9212).
RELIABLE_EPOCHS = 9

# ``leader`` is None for a leaderless partition. ``leader_epoch`` is -1 if the broker does not report it.
Partition = collections.namedtuple("Partition", ("leader", "leader_epoch", "replicas", "isr"))

API = "metadata"

# If several brokers report older epochs or fewer partitions for the same topic for this many seconds, they are not
# lagging: the cluster was restored from a backup.
MAX_LAG_SECONDS = 30.0

# A step of this size takes a fraction of a millisecond.
PARTITIONS_PER_STEP = 200

_UNKNOWN_TOPIC = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code
_NO_LEADER = errors.named("LEADER_NOT_AVAILABLE").code
_UNKNOWN_AFTER_OUTAGE = "the broker does not know the topic; it is still starting, or the topic was deleted"


class TopicMetadataCache:
    """``known`` is {topic: {partition: Partition}}, and ``errors`` is {topic: error in the latest response}.

    ``ids`` is {topic: last reported id}, which detects a recreated topic. ``current_ids`` holds the ids from the latest
    response, for use in requests. It has NO_UUID if that broker knew no id, as happens during an upgrade. ``names`` is
    {id: topic}, for messages that identify topics only by id.

    A leader with an older epoch than the cached one is ignored. A recreated topic restarts its epochs and has a new id.
    Ids are unordered, so a replaced id is accepted again only if two brokers report it. The same rule applies to an
    older epoch on brokers without ids (Kafka 2.4 to 2.7). If the id is unchanged, they must report the older epoch for
    MAX_LAG_SECONDS. The broker of a single-broker cluster is trusted immediately.
    """

    def __init__(self) -> None:
        self.known: dict[str, dict[int, Partition]] = {}
        self.errors: dict[str, BrokerError] = {}
        self.ids: dict[str, bytes] = {}
        self.current_ids: dict[str, bytes] = {}
        self.names: dict[bytes, str] = {}
        # The last known partitions, even of a topic that a broker no longer reports.
        self._latest: dict[str, dict[int, Partition]] = {}
        self._replaced: dict[str, set[bytes]] = {}  # {topic: previous ids}
        # {topic: (claim that contradicts the cache, brokers that report it, time of the first report)}
        self._claims: dict[str, tuple[Claim, frozenset[str], float]] = {}
        self._recreated: set[str] = set()

    def forget(self, name: str) -> None:
        self.names.pop(self.ids.get(name, NO_UUID), None)
        for each in (self.known, self.errors, self.ids, self.current_ids, self._latest, self._replaced, self._claims):
            each.pop(name, None)
        self._recreated.discard(name)

    def reset_cache(self) -> None:
        """Accept the next metadata unconditionally, because it may come from a different cluster."""
        self.known.clear()
        self._latest.clear()
        self._replaced.clear()
        self._claims.clear()

    def take(self, topic: MetadataResponseTopic, version: int, source: str, is_alone: bool) -> None:
        """Merge a MetadataResponseTopic of `version` from broker `source`. `is_alone` means it is the only broker."""
        name = topic.name
        if topic.error_code:
            self._record_error(name, errors.exception(topic.error_code, about="topic %s" % name, api=API))
            return
        has_id = topic.topic_id != NO_UUID
        before = self.ids.get(name, NO_UUID)
        is_same = has_id and topic.topic_id == before
        is_other = has_id and before not in (NO_UUID, topic.topic_id)
        if is_other and topic.topic_id in self._replaced.get(name, ()):
            if not self._is_confirmed(name, topic.topic_id, source, is_alone):
                return
        reported = dict(getattr(topic, "reported", None) or finish(_read_partitions(topic, version)))
        latest = {} if is_other else self._latest.get(name, {})
        older = [number for number, each in reported.items() if number in latest and _is_older(each, latest[number])]
        regresses = bool(older) or (is_same and any(number not in reported for number in latest))
        if regresses and self._is_confirmed(name, "older state", source, is_alone, MAX_LAG_SECONDS if is_same else 0):
            latest = {}
            older = []
        elif not regresses:
            self._claims.pop(name, None)
        reported.update((number, latest[number]) for number in older)
        if is_same:
            # A topic never loses partitions, unless it is restored from a backup.
            reported.update((number, each) for number, each in latest.items() if number not in reported)
        if is_other:
            self._recreated.add(name)
            self._replaced.setdefault(name, set()).add(before)
            self._replaced[name].discard(topic.topic_id)
        if has_id:
            self.names.pop(before, None)
            self.ids[name] = topic.topic_id
            self.names[topic.topic_id] = name
        self.current_ids[name] = topic.topic_id
        self.errors.pop(name, None)
        self.known[name] = reported
        self._latest[name] = reported

    def keep_leaders(self, response: MetadataResponse) -> Iterator[None]:
        """Replace the leaderless partitions of a prepared response with the cached ones, in short steps."""
        for topic in response.topics:
            if not self.has_same_id(topic):
                continue
            cached = self.known[topic.name]
            reported = getattr(topic, "reported", {})
            for count, number in enumerate(list(reported), 1):
                if reported[number].leader is None and number in cached:
                    reported[number] = cached[number]
                if count % PARTITIONS_PER_STEP == 0:
                    yield
            yield

    def has_same_id(self, topic: MetadataResponseTopic) -> bool:
        """Whether the topic exists both in a response and in the cache, with the same id or both without one."""
        return not topic.error_code and topic.name in self.known and topic.topic_id == self.current_ids[topic.name]

    def take_recreated(self) -> set[str]:
        """Return the topics whose id has changed since the last call."""
        recreated = self._recreated
        self._recreated = set()
        return recreated

    def miss(self, name: str, may_be_starting: bool = False) -> None:
        """Record that a broker does not know the topic. If it `may_be_starting`, the topic only loses its leaders."""
        about = "topic %s" % name
        if not (may_be_starting and name in self.known):
            self._record_error(name, errors.exception(_UNKNOWN_TOPIC, about=about, api=API))
        elif not self.is_missing(name):
            self.errors[name] = errors.exception(_NO_LEADER, about=about, text=_UNKNOWN_AFTER_OUTAGE, api=API)
            self.known[name] = {number: each._replace(leader=None) for number, each in self.known[name].items()}
            self._allow_recreation(name)

    def is_missing(self, name: str) -> bool:
        """Whether the latest response did not know the topic, even if that broker may have been starting."""
        error = self.errors.get(name)
        return error is not None and (isinstance(error, UnknownTopicError) or error.text == _UNKNOWN_AFTER_OUTAGE)

    def is_unavailable(self, name: str) -> bool:
        """Whether the latest response knew the topic, but had a retriable error for it."""
        return name in self.errors and self.errors[name].retriable and not self.is_missing(name)

    def are_complete(self, name: str) -> bool:
        """Whether the cached partition list is complete. This requires a topic id, which exposes stale brokers."""
        return self.current_ids.get(name, NO_UUID) != NO_UUID

    def _record_error(self, name: str, error: BrokerError) -> None:
        self.errors[name] = error
        if isinstance(error, UnknownTopicError) or not error.retriable:
            self.known.pop(name, None)
            self._allow_recreation(name)

    def _allow_recreation(self, name: str) -> None:
        """Without an id, a topic that reappears may be a different one."""
        if name not in self.ids:
            self._latest.pop(name, None)

    def _is_confirmed(self, name: str, claim: Claim, source: str, is_alone: bool, seconds: float = 0) -> bool:
        """Record a claim. Return whether two brokers agree and it has lasted `seconds`, or `source` is the only one."""
        now = clock.now()
        known, by, since = self._claims.get(name, (None, frozenset(), now))
        if known != claim:
            by = frozenset()
            since = now
        by |= {source}
        if is_alone or (len(by) > 1 and now - since >= seconds):
            self._claims.pop(name, None)
            return True
        self._claims[name] = claim, by, since
        return False

    def follow(self, leaders: dict[TP, LeaderIdAndEpoch], brokers: Container[int]) -> bool:
        """Apply the newer of {(topic, partition): struct with leader_id and leader_epoch}; return whether any was."""
        followed = False
        for (name, partition), hint in leaders.items():
            known = self.known.get(name, {}).get(partition)
            if known is not None and hint.leader_epoch > known.leader_epoch and hint.leader_id in brokers:
                self.known[name][partition] = known._replace(leader=hint.leader_id, leader_epoch=hint.leader_epoch)
                followed = True
        return followed

    def leaders(self) -> set[int | None]:
        """Return the ids of all brokers that lead a partition."""
        return {each.leader for partitions in self.known.values() for each in partitions.values()}

    def led_by(self, broker_ids: Container[int | None]) -> list[str]:
        """Return the topics in which one of these brokers leads a partition."""
        known = self.known
        return sorted(name for name in known if any(each.leader in broker_ids for each in known[name].values()))


def read_partitions(response: MetadataResponse, is_followed: Callable[[MetadataResponseTopic], bool]) -> Iterator[None]:
    """Prepare a MetadataResponse for `take`, in short steps: a topic may have thousands of partitions."""
    for topic in response.topics:
        if is_followed(topic):
            for reported in _read_partitions(topic, response.decoded_version or 0):
                yield
            topic.reported = reported


def _read_partitions(topic: MetadataResponseTopic, version: int) -> Iterator[dict[int, Partition] | None]:
    reported = {}
    for number, each in enumerate(topic.partitions, 1):
        reported[each.partition_index] = _partition(each, version >= RELIABLE_EPOCHS)
        if number % PARTITIONS_PER_STEP == 0:
            yield None
    yield reported


def _partition(reported: MetadataResponsePartition, has_epochs: bool) -> Partition:
    return Partition(
        reported.leader_id if reported.leader_id >= 0 else None,
        reported.leader_epoch if has_epochs else -1,
        tuple(reported.replica_nodes),
        tuple(reported.isr_nodes),
    )


def _is_older(reported: Partition, known: Partition) -> bool:
    """Whether `reported` has an earlier leader epoch than `known`. A missing epoch is never older."""
    return 0 <= reported.leader_epoch < known.leader_epoch
