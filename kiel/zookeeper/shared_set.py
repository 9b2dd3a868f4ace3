"""What all members of a group share out: a JSON list of "topic:number" in one node."""
import collections
import json

from kazoo.exceptions import BadVersionError, NodeExistsError, NoNodeError
from tornado import gen
from tornado.concurrent import Future

from kiel.exc import ZooKeeperError
from kiel.runtime import futures
from kiel.zookeeper import shares
from kiel.zookeeper.size_limited_writer import SizeLimitedWriter

# So many partitions are looked at in one step.
AT_A_TIME = 500


class SharedSet(object):
    """:param link: the Link; :param path: the node; :param on_change: called when the set may have changed

    :param create_parents: creates the znodes that all groups share, and returns a Future

    Of the set as it was read last ``tps`` is {"topic:number": (topic, number)}, ``numbers`` {topic: its numbers}.
    ``created`` identifies the creation of that znode, so it changes when the znode is recreated.
    """

    def __init__(self, link, path, on_change, create_parents):
        self._create_parents = create_parents
        self.tps, self.numbers = {}, {}
        self._link, self._path, self._on_change = link, path, on_change
        self._writer = SizeLimitedWriter(link, path, "the names of all partitions")
        self._items, self._is_current = None, False
        self.created = None
        self._changes = []  # (added, removed, Future) of those that are in flight or queued

    @gen.coroutine
    def items(self):
        """The set as it is now; None if there is none yet. It is read only if it has changed."""
        if not self._is_current:
            # Before it is read: the news of a change may overtake the answer.
            self._is_current = True
            try:
                tps, stat = yield self._get(self._changed)
                numbers = yield futures.in_slices(_by_topic(tps))
            except Exception:
                self._is_current = False
                raise
            self.tps, self.numbers = tps, numbers
            self._items = frozenset(tps) if stat is not None else None
            self.created = (stat.czxid, stat.ctime) if stat is not None else None
            # (A node that isn't there tells nobody when it comes.)
            self._is_current = self._is_current and stat is not None
        return self._items

    def _changed(self):
        self._is_current = False
        self._on_change()

    def change(self, added=(), removed=()):
        """Add and remove items, and return a Future. The changes that arrive during a write share the next write."""
        stored = Future()
        self._changes.append((added, removed, stored))
        if len(self._changes) == 1:
            self._write_changes()
        return stored

    def _write_changes(self):
        changes = list(self._changes)

        def finished(write):
            del self._changes[:len(changes)]
            if self._changes:
                self._write_changes()
            for _, _, stored in changes:
                futures.pass_on(write, stored)

        self._compare_and_set(changes).add_done_callback(finished)

    @gen.coroutine
    def _compare_and_set(self, changes):
        while True:
            tps, stat = yield self._get()
            known = frozenset(tps)
            wanted = set(known)
            for added, removed, _ in changes:
                wanted.difference_update(removed)
                wanted.update(added)
            if wanted == known and stat is not None:
                return
            data = json.dumps(sorted(wanted)).encode("utf-8")
            try:
                if stat is None:
                    yield self._create_parents()
                    yield self._writer.write("create", data, makepath=True)
                else:
                    yield self._writer.write("set", data, stat.version)
                return
            except (BadVersionError, NodeExistsError, NoNodeError):
                # Somebody else was faster: look again. Each time somebody gets on, so that this has an end.
                continue

    @gen.coroutine
    def _get(self, watch=None):
        """({"topic:number": (topic, number)}, the node's stat, or None where there is no node yet)"""
        try:
            data, stat = yield self._link.call("get", self._path, watch=watch)
        except NoNodeError:
            return ({}, None)
        try:
            found = json.loads(data.decode("utf-8")) if data else []
            if not isinstance(found, list):
                raise ValueError("no list")
            tps = yield futures.in_slices(self._split(found))
        except (AttributeError, TypeError, ValueError) as error:
            text = "ZooKeeper node %s does not hold a JSON list of partitions: %s; remove the node to reset it"
            raise ZooKeeperError(text % (self._path, error))
        return (tps, stat)

    def _split(self, partitions):
        """Steps to {"topic:number": (topic, number)}; an error for what is none."""
        tps, known = {}, self.tps
        for count, each in enumerate(partitions):
            if count % AT_A_TIME == 0:
                yield None
            tps[each] = known[each] if each in known else shares.split(each)
        yield tps


def _by_topic(tps):
    """Steps to {topic: its numbers}."""
    numbers = collections.defaultdict(set)
    for count, (topic, number) in enumerate(tps.values()):
        if count % AT_A_TIME == 0:
            yield None
        numbers[topic].add(number)
    yield dict(numbers)
