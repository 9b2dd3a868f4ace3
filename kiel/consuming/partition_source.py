"""The interface through which a consume call reaches the consumer group, or whatever else assigns the partitions."""

if False:  # Python 2.7 has no typing module.
    from typing import Collection, Dict, List, Optional  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.consuming.assignment import Assignment  # noqa: F401
    from kiel.consuming.starting_partitions import Start  # noqa: F401


class PartitionSource(object):
    """Decides which partitions a consumer reads, and where they start. A topic of None means any topic.

    This base class leaves both to the owner of the Assignment. ``early_seeks`` is {topic: {partition: offset}} for
    partitions that are not assigned yet.
    """

    def __init__(self, assignment):
        # type: (Assignment) -> None
        self.assignment = assignment
        self.early_seeks = {}  # type: Dict[str, Dict[int, int]]

    @property
    def has_assignment(self):
        # type: () -> bool
        """Whether the consumer's partitions are known."""
        return True

    def connected(self):
        # type: () -> None
        """The consumer has its first metadata."""

    def allocation(self):
        # type: () -> Dict[str, List[int]]
        """Return the default value of the consumer's ``allocation``."""
        return self.assignment.partitions()

    def check_subscribed(self, topic):
        # type: (str) -> None
        """Raise UsageError unless partitions of this topic, which has none assigned, may be assigned later."""

    def possible_partitions(self, topic):
        # type: (str) -> Collection[int]
        """Return the topic's known partitions that could be assigned to this consumer."""
        return self.assignment.fetcher.readers.get(topic, ())

    def check_call(self, topic, start):
        # type: (Optional[str], Start) -> None
        """Raise if a call with these arguments is not allowed now."""

    def look_up_before_check(self, topic):
        # type: (Optional[str]) -> Optional[Future[None]]
        """Return a Future of the topic's metadata if ``check_topic`` must wait for it, or None."""
        return None

    def restart(self, topic):
        # type: (Optional[str]) -> bool
        """Determine the offsets of a topic, or of all, again. Return False if that is not possible."""
        return False

    def prepare(self, topic, start, deadline):
        # type: (Optional[str], Start, float) -> Optional[Future[None]]
        """Return a Future that a call must await before it looks for records, or None."""
        return None

    def poll(self, topic, has_records):
        # type: (Optional[str], bool) -> None
        """A call is about to take records, or to wait for some. Raise any error that it must report."""

    def barrier(self):
        # type: () -> Optional[Future[None]]
        """Return a Future to await before delivery because it may revoke partitions, or None."""
        return None

    def poll_ended(self, topic):
        # type: (Optional[str]) -> None
        """A call has returned, raised or been cancelled."""

    def may_acknowledge(self):
        # type: () -> bool
        """Whether the caller of ``acknowledge`` can know that the last batch was handled."""
        return True

    def acknowledged(self):
        # type: () -> None
        """The application has acknowledged or given back a batch."""

    def seek_unassigned(self, topic, partition, offset):
        # type: (str, int, int) -> bool
        """Keep `offset` for a partition that will be assigned later. Return False if that is not possible."""
        return False

    def committable(self):
        # type: () -> Optional[Dict[str, Dict[int, int]]]
        """During an automatic commit through an override, return the offsets that are safe to store; otherwise None."""
        return None
