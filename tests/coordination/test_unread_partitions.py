"""A slow rebalance of a ZooKeeper group is not mistaken for unread partitions."""

from types import SimpleNamespace

from kiel.coordination.zookeeper_groups.unread_partitions import CHECK_SECONDS, UnreadPartitions
from kiel.runtime import clock


def test_partitions_are_reported_once_members_stop_claiming(monkeypatch, logbook):
    time = SimpleNamespace(now=0)
    monkeypatch.setattr(clock, "now", lambda: time.now)
    group = SimpleNamespace(name="g", client=SimpleNamespace(rebalance_drain_ms=0))
    link = SimpleNamespace(session=SimpleNamespace(timeout=2 * CHECK_SECONDS))
    assignment = SimpleNamespace(is_known=True, assignees=lambda: {("t", number): "a" for number in range(6)})
    unread = UnreadPartitions(group, SimpleNamespace(link=link, _assignment=assignment), None, 300)

    reported = []
    for unowned in 6, 5, 4, 3, 2, 2, 2, 1, 0:
        unread._note({("t", number) for number in range(unowned)}, frozenset())
        reported.append(len(unread.causes))
        time.now += CHECK_SECONDS

    assert reported == [0, 0, 0, 0, 0, 0, 2, 1, 0]
    assert len(logbook.expect("nobody seems to be reading")) == 1
