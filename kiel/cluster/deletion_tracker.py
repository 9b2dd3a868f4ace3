"""Distinguishes deletion from brief absence in metadata, since a broker may be stale or may have just started.

For a few seconds after it starts, a broker in ZooKeeper mode reports that no topic exists. After an outage, kiel
therefore reports a deletion up to 30 s late. The delay begins after an outage of all brokers or a response that lists
none, and ends when any partition has a leader. Meanwhile, consumers keep their positions and assignments, and producers
retry. The broker finds no committed offsets either, so kiel retries offset fetches until it knows the topics.

- If a consumer raises ``UnknownTopicError`` once while Kafka 2.8 starts, call it again. That broker lists itself, so a
  client that did not see the outage cannot tell that it is starting.
- If you delete a cluster's last topic right after an outage, wait for the consumers' ``UnknownTopicError`` before you
  recreate it. A cluster without any topic, even ``__consumer_offsets``, looks like a starting one. Before Kafka 2.8,
  the consumers could resume at their old offsets.
"""

from collections.abc import Hashable, Iterable

from kiel.runtime import clock

# An item counts as deleted once it has been missing for this long, and from more than one response.
DELETED_AFTER_SECONDS = 1.0


class DeletionTracker:
    """Records when each item first went missing."""

    def __init__(self) -> None:
        self._first: dict[Hashable, tuple[float, int]] = {}

    def lasting(self, missing: Iterable[Hashable], responses: int) -> set[Hashable]:
        """Return the `missing` items that count as deleted. `responses` is the cluster's ``reliable_answers``."""
        now = clock.now()
        self._first = {each: self._first.get(each, (now, responses)) for each in missing}
        return {
            each
            for each, (since, then) in self._first.items()
            if now - since >= DELETED_AFTER_SECONDS and responses > then
        }
