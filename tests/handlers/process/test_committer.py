"""The Committer adapts to the brokers' offset.metadata.max.bytes and to deleted topics."""

import asyncio
from types import SimpleNamespace

import pytest

from kiel.exc import KielError
from kiel.handlers.process import committer
from kiel.handlers.tracker import commit_metadata
from tests.handlers.process.outage_trackers import TP, new_tracker


def commit_twice(tracker, refused=None, vanished=lambda topic: None):
    """Return {partition: metadata} of each commit."""
    sent = []

    async def commit(offsets, metadata, seconds, done):
        sent.append(metadata)

    async def main():
        offsets = SimpleNamespace(explicit=SimpleNamespace(commit=commit), refused_metadata_length=refused)
        offsets.metadata = SimpleNamespace(tagged=lambda tp, offset, metadata, limit: metadata)
        group = SimpleNamespace(name="g", offsets=offsets, assignment=SimpleNamespace(vanished=vanished))
        context = SimpleNamespace(consumer=None, group=group, tracker=tracker, errors=SimpleNamespace(unreadable=set))
        for _ in range(2):
            await committer.Committer(context).commit_final()

    asyncio.run(main())
    return sent


@pytest.mark.parametrize("refused, finished", [(42, [(1, 3)]), (20, [])])
def test_short_metadata_lists_a_finished_range_unless_that_length_was_refused(refused, finished):
    tracker = new_tracker(3)
    for task in tracker.take(0)[1:]:
        tracker.done(task)
    text = commit_twice(tracker, refused)[-1][TP]
    assert len(text) < refused
    assert commit_metadata.read(text, 0, 3).done == finished


def test_offsets_of_a_deleted_topic_are_not_sent(logbook, monkeypatch):
    monkeypatch.setattr(committer, "LAST_SECONDS", -1)
    tracker = new_tracker(1)
    tracker.done(*tracker.take(0))
    tracker.begin(("other", 0), 0, "", 1)
    sent = commit_twice(tracker, vanished={TP[0]: KielError("orders was deleted")}.get)
    assert [list(each) for each in sent] == [[("other", 0)]] * 2
    logbook.expect("orders was deleted")
