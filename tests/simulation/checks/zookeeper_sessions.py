"""A GroupedConsumer stalls while its ZooKeeper session may have expired: docs/zookeeper_reference.rst."""

from tests.simulation import consumer_events as events
from tests.simulation.history import APPLIED, FROZEN, Violation

# A kind of Condition. Its subject is a process to which ZooKeeper has not responded for the session timeout.
UNCONFIRMED = "unconfirmed ZooKeeper session"
# A call that has completed reaches the application within this much simulated CPU time.
THAW_SECONDS = 0.1


def _unconfirmed_periods(history, kinds):
    """Yield each period with its process's events of these kinds."""
    for period in history.conditions:
        if period.kind == UNCONFIRMED:
            own = [each for each in history.consumer_events if each.process == period.subject and each.kind in kinds]
            yield period, own


def unconfirmed_member_commits_nothing(history):
    """A commit is judged by when it left the member, whether or not the session has survived.

    Manual: "Kafka cannot reject a commit that is already in flight".
    """
    for period, commits in _unconfirmed_periods(history, (events.STORED, events.STORED_LATE)):
        yield APPLIED
        for event in commits:
            if period.start < event.since < period.end:
                text = f"{event.process} committed {event.tp} offset {event.offset} at {event.since:.3f}"
                yield Violation("commit without a confirmed session", text)


def unconfirmed_member_delivers_nothing(history):
    """This includes the calls that were already waiting, unless they completed just before a freeze.

    The application then receives their records as soon as it thaws.
    Manual: "a member that has lost a partition may still be handling its last batch".
    """
    for period, deliveries in _unconfirmed_periods(history, (events.DELIVERED,)):
        yield APPLIED
        for event in deliveries:
            if period.start < event.time < period.end:
                thawed_after = max(event.since, event.time - THAW_SECONDS)
                if event.process not in history.subjects(FROZEN, thawed_after, event.time):
                    text = f"{event.process} received r{event.record_id} at {event.time:.3f}"
                    yield Violation("delivery without a confirmed session", text)


CHECKS = (unconfirmed_member_commits_nothing, unconfirmed_member_delivers_nothing)
