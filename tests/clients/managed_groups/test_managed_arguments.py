"""ManagedConsumer on scripted brokers: calls and settings that can't be right are refused at once, and say why."""
import pytest
from tornado import gen

from kiel.exc import ConfigurationError, UnsupportedVersionError, UsageError
from tests.support.clients import member_of
from tests.support.group_scripts import Bearing, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_2_0
from tests.support.waiting import failure, until

UNWRITABLE = u"\ud800"


@gen.coroutine
def refusal(consumer, call):
    """The error with which a call ends, and it ends at once."""
    begun = consumer.loop.time()
    error = yield failure(call)
    assert consumer.loop.time() - begun < 0.3
    raise gen.Return(error)


COMMITS = [
    (5, "offsets must be a dict"),
    ([("t", 0, 5)], "offsets must be a dict"),
    ({"t": 5}, "offsets.*t.* must be a dict"),
    ({"t": [(0, 5)]}, "offsets.*t.* must be a dict"),
    ({5: {0: 5}}, "topic must be a string"),
    ({UNWRITABLE: {0: 5}}, "topic cannot be encoded as UTF-8"),
    ({"t": {"0": 5}}, "a partition of t must be a number"),
    ({"t": {0.5: 5}}, "a partition of t must be an integer"),
    ({"t": {-1: 5}}, "a partition of t must be"),
    ({"t": {2 ** 31: 5}}, "a partition of t must be"),
    ({"t": {0: "5"}}, r"the offset for t\[0\] must be a number"),
    ({"t": {0: -1}}, r"the offset for t\[0\]"),
    ({"t": {0: 2 ** 63}}, r"the offset for t\[0\]"),
    ({"t": {0: None}}, r"the offset for t\[0\]"),
]
METADATA = [7, UNWRITABLE] + ([b"bytes"])


@on_loop()
def test_commits_of_what_can_not_be_an_offset():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False)
        yield until(lambda: consumer.allocation == {"t": [0, 1]})
        for offsets, text in COMMITS:
            error = yield refusal(consumer, consumer.commit_offsets(offsets))
            with pytest.raises(ConfigurationError, match=text):
                raise error
        for metadata in METADATA:
            error = yield refusal(consumer, consumer.commit_offsets({"t": {0: 1}}, metadata))
            assert isinstance(error, ConfigurationError) and "metadata" in str(error)
        for topic, partition in (("t", 2), ("u", 0)):
            error = yield refusal(consumer, consumer.commit_offsets({topic: {partition: 1}}))
            assert isinstance(error, UsageError) and "assignment" in str(error)
        assert cluster.seen("offset_commit") == []
        yield consumer.commit_offsets({})
        yield consumer.commit_offsets({"t": {0: 2 ** 63 - 1}}, u"")
        assert committed(cluster) == {0: 2 ** 63 - 1}
        yield consumer.close()


@pytest.mark.parametrize("versions", [{}, KAFKA_2_0])
@on_loop()
def test_metadata_that_no_request_can_carry_is_refused(versions):
    with scripted_group(brokers=1, **({"versions": versions} if versions else {})) as cluster:
        consumer = yield member_of(cluster, autocommit=False)
        yield until(lambda: consumer.allocation == {"t": [0, 1]})
        error = yield refusal(consumer, consumer.commit_offsets({"t": {0: 1}}, u"\xe4" * 20000))
        assert isinstance(error, ConfigurationError) and "metadata" in str(error)
        assert cluster.seen("offset_commit") == []
        yield consumer.close()


@on_loop()
def test_committed_offsets_of_what_is_not_there():
    with scripted_group(brokers=1) as cluster:
        consumer = yield member_of(cluster, autocommit=False)
        yield until(lambda: consumer.allocation == {"t": [0, 1]})
        for topic, partitions, text in (
            ("t", 5, "partitions must be a list"),
            ("t", ["0"], "a partition of t must be"),
            ("t", [-1], "a partition of t must be"),
            ("t", [[0]], "partitions must be a list"),
            (5, [0], "topic must be a string"),
            (UNWRITABLE, None, "topic cannot be encoded as UTF-8"),
        ):
            error = yield refusal(consumer, consumer.committed(topic, partitions))
            with pytest.raises(ConfigurationError, match=text):
                raise error
        error = yield refusal(consumer, consumer.committed("t", [0, 99]))
        assert isinstance(error, UsageError) and "t has no partitions [99]" in str(error) and "[0, 1]" in str(error)
        # A partition that was added a moment ago is there.
        cluster.topics["t"][2] = 1
        assert (yield consumer.committed("t", {2})) == {2: None}
        yield consumer.close()


@on_loop()
def test_a_static_member_needs_brokers_that_know_of_such():
    with scripted_group(brokers=1, versions=KAFKA_2_0) as cluster:
        app = Bearing((yield member_of(cluster, group_instance_id="one")))
        yield until(lambda: app.told, 1)
        assert isinstance(app.told[0], UnsupportedVersionError)
        assert "Kafka 2.3 (for group_instance_id) or later is required" in str(app.told[0])
        assert cluster.seen("join_group") == []
        yield app.stop()


@on_loop()
def test_the_rebalance_time_out_is_no_longer_than_a_request_can_say():
    with scripted_group(brokers=1) as cluster:
        app = Bearing((yield member_of(cluster, max_poll_interval_ms=2 ** 31 - 1)))
        yield until(lambda: len(app.values) == 5)
        assert {call.body.rebalance_timeout_ms for call in cluster.seen("join_group")} == {2 ** 31 - 1}
        yield app.stop()
