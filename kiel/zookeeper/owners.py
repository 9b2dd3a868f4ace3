"""Who owns which partition: a member consumes one only while it has the partition's node."""
import functools

from kazoo.exceptions import KazooException, NodeExistsError, NoNodeError
from tornado import gen, ioloop, locks

from kiel.runtime import clock

# What becomes free within so long is told in one go: partitions change hands by the thousand.
TOGETHER_SECONDS = 0.02

# What a look at a node says
FREE, MINE, ANOTHERS = "free", "mine", "another's"


class Owners(object):
    """:param link: the Link; :param path: the node below which TOPIC/PARTITION are

    :param member_path: the node of this member, which is there as long as its session
    :param name: this member's name, which is in the nodes that it has
    :param on_change: called when a partition that couldn't be taken has become free
    :param create_parents: creates the znodes that all groups share, and returns a Future

    Nodes are made and removed many at a time, by transactions: all of them, or none. Nobody removes another session's,
    not even one that was this member's own: its successor could be anybody's, and look the same.

    A restore from a backup, or an operator, can change a znode's owner without this member's knowledge. The member
    therefore looks up each znode before it deletes it, however certain it is of having created it.
    """

    def __init__(self, link, path, member_path, name, on_change, create_parents):
        self._create_parents = create_parents
        self._link, self._path, self._member_path = link, path, member_path
        self._data = name.encode("utf-8")
        self._is_taken = {}  # {(topic, partition): True from the start of a claim until its refusal or release}
        self._deleting = locks.Lock()  # the second of two concurrent deletions could hit the next owner's znode
        self._watches = {}  # {(topic, partition) that another has: what is called when it becomes free}
        self._freed = set()
        self._alarm = clock.Alarm(ioloop.IOLoop.current, on_change)
        self._has_stopped = False

    def stop(self):
        """Call `on_change` no more. Closing the session triggers every remaining watch."""
        self._has_stopped = True
        self._alarm.stop()

    def freed(self):
        """The (topic, partition) that couldn't be taken, and may have become free since this was asked last."""
        freed, self._freed = self._freed, set()
        return freed

    def _note_free(self, tp):
        self._watches.pop(tp, None)
        self._freed.add(tp)
        if not self._has_stopped:
            self._alarm.set_by(clock.now() + TOGETHER_SECONDS)

    @gen.coroutine
    def take(self, tps):
        """Those of the (topic, partition) that are this member's now."""
        mine, free = set(), list(tps)
        self._is_taken.update(dict.fromkeys(free, True))
        while free:
            if (yield self._make(free)):
                mine.update(free)
                break
            # One of them is there, at least. Each time others get on, so that this has an end.
            looks = yield _all_of([self._look(tp) for tp in free])
            mine.update(tp for tp, found in zip(free, looks) if found == MINE)
            self._is_taken.update((tp, False) for tp, found in zip(free, looks) if found == ANOTHERS)
            free = [tp for tp, found in zip(free, looks) if found == FREE]
        return mine

    @gen.coroutine
    def _make(self, tps):
        """Make the nodes of all of these: whether that was possible."""
        while True:
            try:
                # (The arguments of kazoo's create: path, value, acl, ephemeral)
                yield self._link.transact(
                    [("create", (self.path_of(tp), self._data, None, True)) for tp in tps]
                )
                return True
            except NodeExistsError:
                return False
            except NoNodeError:
                # Transactions make no paths. Topics are new once.
                yield self._create_parents()
                topics = {topic for topic, _ in tps}
                yield _all_of([self._link.call("ensure_path", "%s/%s" % (self._path, topic)) for topic in topics])

    @gen.coroutine
    def _look(self, tp):
        """FREE, MINE, or ANOTHERS, whose end is told."""
        # (The same function each time: it is called once.)
        note_free = self._watches.setdefault(tp, functools.partial(self._note_free, tp))
        try:
            _, stat = yield self._link.call("get", self.path_of(tp), watch=note_free)
        except NoNodeError:
            self._watches.pop(tp, None)
            return FREE
        return MINE if stat.ephemeralOwner == self._link.session_id else ANOTHERS

    def release(self, tps):
        """Let others have these. Return a Future of whether they can; otherwise the call must be repeated."""
        self._is_taken.update(dict.fromkeys(tps, False))
        return self.delete_released(tps)

    def released(self):
        """Return the partitions that were released or refused. A restored ZooKeeper may have their znodes again."""
        return [tp for tp, is_taken in self._is_taken.items() if not is_taken]

    def forget_other_topics(self, topics):
        """Keep ``released`` from growing with every topic that the group has ever had."""
        for tp in self.released():
            if tp[0] not in topics:
                del self._is_taken[tp]

    @gen.coroutine
    def delete_released(self, tps):
        """Delete this session's znodes of these partitions, unless they are taken again. Return as ``release`` does."""
        with (yield self._deleting.acquire()):
            state_changes = self._link.state_changes
            found = yield self._find_mine(tps)
            if state_changes != self._link.state_changes:
                # kazoo would send the transaction on another connection, where the lookup may no longer hold.
                return False
            mine = [tp for tp in found if not self._is_taken.get(tp)]
            if mine:
                # If the session has ended all the same, and kazoo has begun another, these may be another member's.
                # This one's node isn't there then: it is made when this side has heard of the new session.
                yield self._link.transact(
                    [("check", (self._member_path, -1))] + [("delete", (self.path_of(tp),)) for tp in mine]
                )
        return True

    @gen.coroutine
    def _find_mine(self, tps):
        """Return those whose znodes belong to this session."""
        stats = yield _all_of({tp: self._link.call("exists", self.path_of(tp)) for tp in tps})
        session_id = self._link.session_id
        return [
            tp for tp, stat in stats.items() if stat is not None and stat.ephemeralOwner == session_id
        ]

    @gen.coroutine
    def topics(self):
        """Return the topics that may have owners."""
        try:
            return (yield self._link.call("get_children", self._path))
        except NoNodeError:
            return []

    @gen.coroutine
    def owned(self, topic):
        """Return the set of the topic's partitions that have an owner."""
        try:
            names = yield self._link.call("get_children", "%s/%s" % (self._path, topic))
        except NoNodeError:
            names = []
        return {int(name) for name in names if name.isdigit()}

    def path_of(self, tp):
        return "%s/%s/%d" % ((self._path,) + tp)


def _all_of(requests):
    """A disconnect fails them all, and Tornado would log a traceback for each failure but the first."""
    return gen.multi(requests, quiet_exceptions=KazooException)
