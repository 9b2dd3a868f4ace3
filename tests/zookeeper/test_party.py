"""The members of a group: who is there, and what each wants."""
import collections
import json

from kazoo.exceptions import ConnectionLoss
from tornado import gen

from kiel.zookeeper.party import Party
from tests.support.loop import on_loop
from tests.support.waiting import failure


class BreakingLink(object):
    """Names three members, and then loses its connection."""

    session_id = 1

    @gen.coroutine
    def call(self, method, *arguments, **options):
        if method == "get_children":
            raise gen.Return(["a", "b", "c"])
        yield gen.sleep(0)
        raise ConnectionLoss()


@on_loop()
def test_a_connection_that_goes_while_members_are_read_is_one_error_and_nothing_in_the_log():
    """Every rebalance reads them, so that a connection often goes just then. (``logbook`` sees to the log.)"""
    error = yield failure(Party(BreakingLink(), "/members", "a", None, None).members())
    assert isinstance(error, ConnectionLoss)


class CountingLink(object):
    """A group's nodes, {name: what its member wants}, and how often each was read."""

    session_id = 1

    def __init__(self, wanted):
        self.wanted, self.reads, self._watches = wanted, collections.Counter(), {}

    @gen.coroutine
    def call(self, method, path, watch=None):
        name = path.rpartition("/")[2]
        self._watches[name] = watch
        yield gen.sleep(0)
        if method == "get_children":
            raise gen.Return(sorted(self.wanted))
        self.reads[name] += 1
        raise gen.Return((json.dumps({"id": name, "topics": self.wanted[name]}).encode("utf-8"), None))

    def change(self, name, topics):
        self.wanted[name] = topics
        self._watches[name]()


@on_loop()
def test_only_the_members_that_have_changed_are_read_and_those_that_want_the_same_are_as_one():
    link, news = CountingLink({"a": ["t", "u"], "b": ["u", "t"], "c": None}), []
    party = Party(link, "/members", "a", lambda: news.append(True), None)
    members = yield party.members()
    assert members == {"a": {"t", "u"}, "b": {"t", "u"}, "c": None} and members["a"] is members["b"]
    link.change("b", ["t", "u", "v"])
    assert news
    assert (yield party.members())["b"] == {"t", "u", "v"}
    link.wanted["d"] = ["t", "u"]
    members = yield party.members()
    assert members["d"] is members["a"]
    del link.wanted["c"]
    assert sorted((yield party.members())) == ["a", "b", "d"]
    assert link.reads == {"a": 1, "b": 2, "c": 1, "d": 1}
