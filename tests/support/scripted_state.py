"""The fake broker's state classes, with the history and overrides that scripted tests use."""

import copy

from kiel.protocol.join_group import JoinGroupResponseMember
from kiel.testing.server import BrokerTimers
from kiel.testing.state.classic_group import ClassicGroup
from kiel.testing.state.log import PartitionLog
from kiel.testing.state.transactions import ONGOING, TransactionalId


class StoppedTimers(BrokerTimers):
    def start(self, key, delay_ms, callback):
        """No session, rebalance or transaction times out."""


class ScriptedLog(PartitionLog):
    """``stable`` overrides the last stable offset. ``aborted`` adds (producer id, first offset) pairs to fetches."""

    stable = None
    aborted = ()

    @property
    def last_stable_offset(self):
        return super().last_stable_offset if self.stable is None else self.stable

    def aborted_between(self, start, end):
        return super().aborted_between(start, end) + list(self.aborted)

    def cut(self, end):
        """Lose the records from offset `end`, as after an unclean leader election."""
        self.batches = [batch for batch in self.batches if batch.last_offset < end]
        self.epochs = [(epoch, first) for epoch, first in self.epochs if first < end or not first]
        self.end = end


class ScriptedGroup(ClassicGroup):
    """``commits`` is [{(topic, partition): offset}]. ``others`` is {id: metadata} of members only the leader sees."""

    def __init__(self, *args):
        super().__init__(*args)
        self.commits = []
        self.others = {}

    def add_dead_member(self, member_id):
        """Add a copy of the leader that never joins, so that rebalances wait until it is removed."""
        self.members[member_id] = copy.copy(self.members[self.leader])
        self.members[member_id].waiting = {}

    def commit(self, offsets):
        super().commit(offsets)
        self.commits.append({tp: offset for tp, (offset, _, _) in offsets.items()})

    def join_result(self, member_id):
        fields = super().join_result(member_id)
        for other, metadata in self.others.items() if member_id == self.leader else ():
            fields["members"].append(JoinGroupResponseMember(member_id=other, metadata=metadata))
        return fields


class ScriptedTransactions(TransactionalId):
    """``ended`` is [("committed" or "aborted", [values], {(topic, partition): offset})]."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.ended = []
        self.values = []

    def complete(self, outcome, bumps_epoch):
        if self.state == ONGOING:
            pending = [self.cluster.group(name).pending_offsets.get(self.producer_id, {}) for name in self.groups]
            offsets = {tp: offset for each in pending for tp, (offset, _, _) in each.items()}
            self.ended.append((outcome, self.values, offsets))
            self.values = []
        super().complete(outcome, bumps_epoch)
