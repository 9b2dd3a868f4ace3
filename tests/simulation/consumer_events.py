"""What consuming applications did and saw, and what their group's coordinator did, for ``History.consumer_events``."""

import collections

from kiel.protocol.consumer_protocol import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from kiel.testing.state.errors import codes

_REBALANCE_CODES = (codes.REBALANCE_IN_PROGRESS, codes.ILLEGAL_GENERATION, codes.STALE_MEMBER_EPOCH)
# The first version of OffsetCommit with leader epochs
EPOCH_COMMIT_VERSION = 6

# Kinds of ConsumerEvent that an application notes
STARTED = "starts"  # The partition was assigned, and has no position yet.
DELIVERED = "receives"  # `since` is when the call began.
# For these two, `since` is when the application last had no batch. A rebalance may have waited for it since then.
REVOKED = "revokes"  # It is graceful. Only members with a pre_rebalance_callback note it.
ACKNOWLEDGED = "acknowledges"
HANDED_OVER = "hands over"  # With autocommit, pre_rebalance_callback returns with this offset acknowledged.
GIVEN_BACK = "gives back"  # The record is the partition's first unhandled one.
SOUGHT = "seeks"
PAUSED = "pauses"
RESUMED = "resumes"
POSITIONED = "has the position"  # A member with autocommit has seen it.
REPORTED = "skips the invalid"  # It has received the DeserializationError.
CLAIMED = "counts as acknowledged"  # The consumer's ``acknowledged`` has this offset.
SAVED = "saves"  # The offset is in the application's own store.
REQUESTED = "asks to commit"
CONFIRMED = "has committed"  # A manual commit that began at `since` has returned.
ABANDONED = "abandons its commit of"  # A manual commit was cancelled, or prevented by close().
BOUNDED = "reads until"  # A bounded loop will stop before the offset. None ends the loop.
REACHED = "has read until"  # A bounded loop that began at `since` has completed.

# Kinds that the brokers note
RESET = "may start at"  # The process has no valid offset, and has looked this one up.
GRANTED = "is assigned"
WITHDRAWN = "is no longer assigned"
STORED = "commits"
STORED_LATE = "commits late"  # The client had already closed the request's connection.
REBALANCING = "cannot commit during a rebalance:"
MUST_REJOIN = "is told to rejoin with"

_ROUTINE = (CLAIMED, GRANTED, WITHDRAWN, STORED, REBALANCING, MUST_REJOIN)

# `epoch` is the leader epoch of a commit, if its version has one. `batch` numbers a process's batches of
# consume_until_closed(). A delivery has its own, and a pause the one that an asynchronous deserializer is working on.
ConsumerEvent = collections.namedtuple(
    "ConsumerEvent", "time process kind tp offset record_id since connection epoch batch", defaults=(None,) * 6
)

# `subscriptions` is {member id: topics}, and `partitions` is {member id: [(topic, partition)]}.
Assignment = collections.namedtuple("Assignment", "time assignor subscriptions partitions")


def note(process, kind, tp, offset=None, record_id=None, since=None, connection=None, epoch=None, batch=None):
    history = process.world.history
    event = ConsumerEvent(history.now(), process.name, kind, tp, offset, record_id, since, connection, epoch, batch)
    history.consumer_events.append(event)
    details = ("" if offset is None else f" offset {offset}") + ("" if record_id is None else f", r{record_id}")
    history.log(process.name, f"{kind} {tp[0]}[{tp[1]}]{details}", is_routine=kind in _ROUTINE)
    for callback in list(process.world.on_consumer_event):
        callback(process, event)


class AssignmentObserver:
    """Adds what the leaders of a classic group compute to ``History.assignments``."""

    def __init__(self, history):
        self._history = history
        # {generation: the leader's JoinGroup response}
        self._joins = {}

    def observe(self, channel, call, response):
        if call.api == "join_group" and response.members:
            self._joins[response.generation_id] = response
        elif call.api == "sync_group" and call.body.assignments:
            join = self._joins[call.body.generation_id]
            subscriptions = {
                each.member_id: ConsumerProtocolSubscription.from_bytes(each.metadata).topics for each in join.members
            }
            partitions = {each.member_id: _assigned(each.assignment) for each in call.body.assignments}
            self._history.assignments.append(
                Assignment(self._history.now(), join.protocol_name, subscriptions, partitions)
            )


def _assigned(data):
    topics = ConsumerProtocolAssignment.from_bytes(data).assigned_partitions
    return [(topic.topic, partition) for topic in topics for partition in topic.partitions]


def observe_coordinator(channel, call, response):
    """Note the assignments and commits in a response. This belongs in ``Cluster.on_response``."""
    process = channel.connection.socket.process
    names = channel.broker.cluster.names_by_id()
    if call.api == "offset_commit":
        for topic, results in zip(call.body.topics, response.topics):
            for each, result in zip(topic.partitions, results.partitions):
                tp = results.name, each.partition_index
                if not result.error_code:
                    kind = STORED if channel.connection.is_open else STORED_LATE
                    epoch = each.committed_leader_epoch if call.version >= EPOCH_COMMIT_VERSION else None
                    note(process, kind, tp, each.committed_offset, connection=channel.connection.name, epoch=epoch)
                elif result.error_code in _REBALANCE_CODES:
                    note(process, REBALANCING, tp, each.committed_offset)
    elif call.api == "heartbeat" and response.error_code in _REBALANCE_CODES:
        for tp in sorted(process.granted):
            note(process, MUST_REJOIN, tp)
    elif call.api == "sync_group" and response.assignment:
        _note_assignment(process, _assigned(response.assignment))
    elif call.api == "consumer_group_heartbeat" and response.assignment is not None:
        topics = [each for each in response.assignment.topic_partitions if each.topic_id in names]
        _note_assignment(process, [(names[topic.topic_id], each) for topic in topics for each in topic.partitions])


def _note_assignment(process, tps):
    for tp in sorted(process.granted.difference(tps)):
        note(process, WITHDRAWN, tp)
    process.granted = set(tps)
    for tp in tps:
        note(process, GRANTED, tp)
