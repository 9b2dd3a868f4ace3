"""The Committer adapts its commit metadata to the brokers' offset.metadata.max.bytes."""

import asyncio
from types import SimpleNamespace

import pytest

from kiel.processing import commit_metadata
from kiel.processing.committer import Committer
from tests.processing.test_outages_py3 import TP, new_tracker


@pytest.mark.parametrize("refused, finished", [(42, [(1, 3)]), (20, [])])
def test_short_metadata_lists_a_finished_range_unless_that_length_was_refused(refused, finished):
    tracker = new_tracker(3)
    for task in tracker.take(0)[1:]:
        tracker.done(task)
    texts = []

    async def commit(offsets, metadata, seconds, done):
        texts.append(metadata[TP])

    async def main():
        offsets = SimpleNamespace(commit=commit, shortest_refused_text=refused, default_metadata="")
        group, errors = SimpleNamespace(offsets=offsets), SimpleNamespace(unreadable=set)
        committer = Committer(SimpleNamespace(consumer=None, group=group, tracker=tracker, errors=errors))
        await committer.commit_final()
        await committer.commit_final()

    asyncio.run(main())
    assert len(texts[-1]) < refused
    assert commit_metadata.read(texts[-1], 0, 3).done == finished
