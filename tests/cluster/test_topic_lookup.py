"""Cluster.topic() requests only the topics that callers wait for."""

from kiel.cluster.cluster import REFRESHES_PER_SECOND
from kiel.exc import KielError, UnknownTopicError
from kiel.runtime import clock
from tests.cluster.test_cluster import asked, started
from tests.support.loop import on_loop
from tests.support.scripted import Late, ScriptedBroker
from tests.support.waiting import failure, until


@on_loop()
def test_first_lookups_do_not_wait_for_the_rate_limit():
    with ScriptedBroker() as broker:
        names = ["topic%d" % number for number in range(5 * REFRESHES_PER_SECOND)]
        broker.topics = {name: {0: 1} for name in names}
        cluster = yield started(broker.address)
        updates = []
        cluster.on_change.append(lambda: updates.append(cluster.updated_topics))
        missing = failure(cluster.topic("missing", 1000))
        yield until(lambda: len(broker.seen("metadata")) >= 3)
        for name in names:
            yield cluster.topic(name, 1000)
        retries = updates.count(["missing"])
        assert [each for each in updates if each != ["missing"]] == [[name] for name in names]
        # The retries are rate-limited, so their number shows how long the lookups took.
        assert retries < len(names) / 2
        yield missing
        yield cluster.stop()


@on_loop()
def test_lookups_during_metadata_request_are_batched_into_next_request():
    with ScriptedBroker() as broker:
        broker.topics = {name: {0: 1} for name in "abc"}
        cluster = yield started(broker.address)
        broker.on("metadata", [Late(0.5)])
        first = cluster.topic("a", 5000)
        yield until(lambda: len(broker.seen("metadata")) == 2)
        yield [first] + [cluster.topic(name, 5000) for name in "abcb"]
        assert [asked(call) for call in broker.seen("metadata")] == [[], ["a"], ["b", "c"]]
        yield cluster.stop()


@on_loop()
def test_missing_topics_are_retried_alone_and_rate_limited_until_the_timeout():
    with ScriptedBroker() as broker:
        broker.topics = {"known": {0: 1}}
        cluster = yield started(broker.address)
        yield cluster.topic("known", 1000)
        start = clock.now()
        errors = yield [failure(cluster.topic("missing%d" % number, 2000)) for number in range(20)]
        assert clock.now() - start >= 2 and {type(error) for error in errors} == {UnknownTopicError}
        retries = [asked(call) for call in broker.seen("metadata")][3:]
        assert 2 <= len(retries) <= 2 * REFRESHES_PER_SECOND + 2
        assert not any("known" in names for names in retries)
        yield cluster.stop()


@on_loop()
def test_lookup_refreshes_all_topics_when_cluster_id_changes():
    with ScriptedBroker() as broker:
        broker.topics = {"a": {0: 1}, "b": {0: 1}}
        cluster = yield started(broker.address)
        yield cluster.topic("a", 1000)
        broker.cluster.cluster_id = "replacement"
        yield cluster.topic("b", 1000)
        assert (cluster.cluster_id, sorted(cluster.topics), cluster.updated_topics) == ("replacement", ["a", "b"], None)
        yield cluster.stop()


@on_loop()
def test_stop_fails_pending_lookups():
    with ScriptedBroker() as broker:
        cluster = yield started(broker.address)
        retrying = failure(cluster.topic("missing", 60000))
        yield until(lambda: len(broker.seen("metadata")) >= 3)
        queued = failure(cluster.topic("new", 60000))
        yield cluster.stop()
        for error in (yield [retrying, queued]):
            assert isinstance(error, KielError) and "closed" in str(error)
