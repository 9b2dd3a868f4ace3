"""Connects the components that commit and fetch a member's offsets."""

from kiel.coordination.group_overrides import CommitOverride
from kiel.coordination.offsets.automatic_commits import AutomaticCommits
from kiel.coordination.offsets.commit_sender import CommitSender
from kiel.coordination.offsets.commits import Commits
from kiel.coordination.offsets.explicit_commits import ExplicitCommits
from kiel.coordination.offsets.final_commit import FinalCommit
from kiel.coordination.offsets.offset_fetcher import OffsetFetcher
from kiel.coordination.offsets.offset_metadata import OffsetMetadata
from kiel.coordination.offsets.offset_recommit import OffsetRecommitter
from kiel.coordination.offsets.offset_requests import OffsetRequests

if False:  # Python 2.7 has no typing module.
    from kiel.coordination.group_context import GroupContext  # noqa: F401


class GroupOffsets(object):
    """`in_zookeeper`: the offsets are stored there, with version 0 of OffsetCommit."""

    def __init__(self, group, in_zookeeper):
        # type: (GroupContext, bool) -> None
        self.are_in_zookeeper = in_zookeeper
        self.commits = Commits(group.client.auto_commit_interval_ms / 1000.0, group.tasks.backoff)
        self.metadata = OffsetMetadata(group)
        self.requests = OffsetRequests(group, in_zookeeper)
        self.fetcher = OffsetFetcher(group, self.requests)
        self.refresh = OffsetRecommitter(group, self, group.client.offset_refresh_ms / 1000.0)
        self.step = CommitOverride(group, self.commits)
        self.sender = CommitSender(group, self)
        self.automatic = AutomaticCommits(group, self)
        self.explicit = ExplicitCommits(group, self)
        self.final = FinalCommit(group, self)
