"""What brokers have told of topics, and which of it counts: a broker that lags tells what was."""
import collections

from kiel import clock
from kiel.exc import UnknownTopicError
from kiel.protocol import errors
from kiel.protocol.incremental import finish
from kiel.protocol.primitives import NO_UUID

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Container, Dict, FrozenSet, Iterator, Optional, Set, Tuple, Union  # noqa: F401

    from kiel.exc import BrokerError  # noqa: F401

    Claim = Union[str, bytes]

# Before this version of Metadata (Kafka 2.4) an epoch may be an old one as long as replicas are moved (KAFKA-9212).
RELIABLE_EPOCHS = 9

# ``leader`` is None while there is none; ``leader_epoch`` is -1 where the broker doesn't tell.
Partition = collections.namedtuple("Partition", ("leader", "leader_epoch", "replicas", "isr"))

API = "metadata"

# No broker lags for so many seconds while others do too. Those that tell older epochs of the same topic for longer, or
# fewer partitions, are right: the cluster was restored from a backup.
LONGEST_LAG = 30.0

# So many partitions take a fraction of a millisecond.
PARTITIONS_A_STEP = 200


class TopicMetadataCache(object):
    """``known`` is {topic: {partition: Partition}}, ``errors`` {topic: what the last answer said instead}.

    ``ids`` is {topic: the id that was told last}, which tells whether it is still the same topic. ``current_ids``
    has what the last answer said, by which requests can name topics: NO_UUID where that broker knew no id, as some do
    in the middle of an upgrade. ``names`` is {id: topic} for what names topics by their ids alone.

    A partition's leader of an older epoch than the one that is known is passed over. Where a topic is made again, its
    epochs begin anew. Its id tells that; ids have no order, though, so one that was replaced comes back only if
    two brokers say so, and so does an older epoch where there are no ids (Kafka 2.4 to 2.7). For the same id they
    have to say so for LONGEST_LAG. The only broker of a cluster is believed at once.
    """

    def __init__(self):
        # type: () -> None
        self.known, self.errors = {}, {}  # type: Dict[str, Dict[int, Partition]], Dict[str, BrokerError]
        self.ids, self.current_ids = {}, {}  # type: Dict[str, bytes], Dict[str, bytes]
        self.names = {}  # type: Dict[bytes, str]
        # What was known last, also of a topic that a broker doesn't know any more
        self._latest = {}  # type: Dict[str, Dict[int, Partition]]
        self._replaced = {}  # type: Dict[str, Set[bytes]]  # {topic: the ids that it had before}
        # {topic: (what goes back on what is known, who says so, since when)}
        self._claims = {}  # type: Dict[str, Tuple[Claim, FrozenSet[str], float]]

    def forget(self, name):
        # type: (str) -> None
        self.names.pop(self.ids.get(name, NO_UUID), None)
        for each in (self.known, self.errors, self.ids, self.current_ids, self._latest, self._replaced, self._claims):
            each.pop(name, None)

    def start_over(self):
        # type: () -> None
        """Believe what comes next, whatever was known: it may be another cluster's."""
        self.known.clear()
        self._latest.clear()
        self._replaced.clear()
        self._claims.clear()

    def take(self, topic, version, source, is_alone):
        # type: (Any, int, str, bool) -> None
        """Take in a MetadataResponseTopic of `version`; `source` is who tells, and `is_alone` if there is no other."""
        name = topic.name
        if topic.error_code:
            self._refuse(name, errors.exception(topic.error_code, about="topic %s" % name, api=API))
            return
        has_id, before = topic.topic_id != NO_UUID, self.ids.get(name, NO_UUID)
        is_same = has_id and topic.topic_id == before
        is_other = has_id and before not in (NO_UUID, topic.topic_id)
        if is_other and topic.topic_id in self._replaced.get(name, ()):
            if not self._is_seconded(name, topic.topic_id, source, is_alone):
                return
        told = dict(getattr(topic, "told", None) or finish(_read_partitions(topic, version)))
        latest = {} if is_other else self._latest.get(name, {})
        older = [number for number, each in told.items() if number in latest and _is_older(each, latest[number])]
        goes_back = bool(older) or (is_same and any(number not in told for number in latest))
        if goes_back and self._is_seconded(name, "what was", source, is_alone, LONGEST_LAG if is_same else 0):
            latest, older = {}, []
        elif not goes_back:
            self._claims.pop(name, None)
        told.update((number, latest[number]) for number in older)
        if is_same:
            # No topic loses partitions, but by a backup that has fewer.
            told.update((number, each) for number, each in latest.items() if number not in told)
        if is_other:
            self._replaced.setdefault(name, set()).add(before)
            self._replaced[name].discard(topic.topic_id)
        if has_id:
            self.names.pop(before, None)
            self.ids[name], self.names[topic.topic_id] = topic.topic_id, name
        self.current_ids[name] = topic.topic_id
        self.errors.pop(name, None)
        self.known[name] = self._latest[name] = told

    def miss(self, name):
        # type: (str) -> None
        """An answer about all topics has left this one out."""
        code = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code
        self._refuse(name, errors.exception(code, about="topic %s" % name, api=API))

    def are_complete(self, name):
        # type: (str) -> bool
        """Whether none of the topic's partitions can be missing in what is known: its id tells who is behind."""
        return self.current_ids.get(name, NO_UUID) != NO_UUID

    def _refuse(self, name, error):
        # type: (str, BrokerError) -> None
        self.errors[name] = error
        if isinstance(error, UnknownTopicError) or not error.retriable:
            self.known.pop(name, None)
            if name not in self.ids:
                # If it comes back nothing tells whether it is the same topic.
                self._latest.pop(name, None)

    def _is_seconded(self, name, claim, source, is_alone, seconds=0):
        # type: (str, Claim, str, bool, float) -> bool
        """Whether another broker than `source` has claimed the same, and for so many seconds, or there is no other."""
        now = clock.now()
        known, by, since = self._claims.get(name, (None, frozenset(), now))
        if known != claim:
            by, since = frozenset(), now
        by |= {source}
        if is_alone or (len(by) > 1 and now - since >= seconds):
            self._claims.pop(name, None)
            return True
        self._claims[name] = claim, by, since
        return False

    def follow(self, leaders, brokers):
        # type: (Dict[Tuple[str, int], Any], Container[int]) -> bool
        """Go by {(topic, partition): what has its leader_id and leader_epoch} where that is newer; whether any is."""
        followed = False
        for (name, partition), told in leaders.items():
            known = self.known.get(name, {}).get(partition)
            if known is not None and told.leader_epoch > known.leader_epoch and told.leader_id in brokers:
                self.known[name][partition] = known._replace(leader=told.leader_id, leader_epoch=told.leader_epoch)
                followed = True
        return followed

    def leaders(self):
        # type: () -> Set[Optional[int]]
        """The ids of all brokers that lead something."""
        return {each.leader for partitions in self.known.values() for each in partitions.values()}


def read_partitions(response, is_followed):
    # type: (Any, Callable[[Any], bool]) -> Iterator[None]
    """Prepare a MetadataResponse for `take`, in short steps: a topic may have thousands of partitions."""
    for topic in response.topics:
        if is_followed(topic):
            for told in _read_partitions(topic, response.decoded_version):
                yield
            topic.told = told


def _read_partitions(topic, version):
    # type: (Any, int) -> Iterator[Optional[Dict[int, Partition]]]
    told = {}
    for number, each in enumerate(topic.partitions, 1):
        told[each.partition_index] = _partition(each, version >= RELIABLE_EPOCHS)
        if number % PARTITIONS_A_STEP == 0:
            yield None
    yield told


def _partition(told, has_epochs):
    # type: (Any, bool) -> Partition
    return Partition(
        told.leader_id if told.leader_id >= 0 else None,
        told.leader_epoch if has_epochs else -1,
        tuple(told.replica_nodes),
        tuple(told.isr_nodes),
    )


def _is_older(told, known):
    # type: (Partition, Partition) -> bool
    """Whether it is of an epoch before; nothing is told by one without an epoch."""
    return 0 <= told.leader_epoch < known.leader_epoch
