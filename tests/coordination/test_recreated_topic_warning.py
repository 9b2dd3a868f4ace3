"""A member that saw a deletion warns if it resumes the recreated topic at an old offset."""

import re

import pytest
from tornado import gen

import kiel
from kiel.cluster.deletion_tracker import DELETED_AFTER_SECONDS
from tests.support.clients import GROUP, SCRIPTED, connected, member_of
from tests.support.group_scripts import Bearing, append
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_2_0, Error, ScriptedCluster
from tests.support.waiting import until

WARNING = "resumes at its old offset 2"


def worker_of(kafka):
    options = dict(SCRIPTED, partitions={"t": [0]}, auto_offset_reset="earliest")
    return connected(kiel.ManagedConsumer(kafka.addresses, GROUP, **options))


def pattern_member_of(kafka):
    return member_of(kafka, topics=re.compile("t"))


@gen.coroutine
def read_two_records(kafka, connect):
    kafka.topics = {"t": {0: 1}}
    kafka.put_messages("t", 0, [b"1", b"2"])
    app = Bearing((yield connect(kafka)), "t")
    yield until(lambda: {("t", 0): 2} in kafka.group(GROUP).commits)
    raise gen.Return(app)


@gen.coroutine
def recreate(kafka, logbook, values=(b"11", b"12", b"13")):
    kafka.delete("t")
    yield gen.sleep(4 * DELETED_AFTER_SECONDS)
    logbook.allow("does not exist")
    kafka.topics = {"t": {0: 1}}
    kafka.put_messages("t", 0, values)


@pytest.mark.parametrize(
    "connect, options", [(member_of, ""), (pattern_member_of, ""), (worker_of, " --workers-stopped")]
)
@pytest.mark.parametrize("versions", [KAFKA_0_10, KAFKA_2_0], ids=["0.10", "2.0"])
@on_loop(60)
def test_old_offset_is_kept_with_one_warning(versions, connect, options, logbook):
    with ScriptedCluster(1, versions) as kafka:
        app = yield read_two_records(kafka, connect)
        yield recreate(kafka, logbook)
        yield until(lambda: app.values == [1, 2, 13])
        yield app.stop()
    (warning,) = [line for line in logbook.lines() if WARNING in line]
    assert "`kiel groups reset g --topic t --to beginning%s`" % options in warning
    logbook.expect(WARNING)


@pytest.mark.parametrize("offset", [0, 1])
@on_loop(60)
def test_offset_of_the_new_topic_causes_no_warning(offset, logbook):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        app = yield read_two_records(kafka, member_of)
        yield recreate(kafka, logbook)
        kafka.group(GROUP).commit({("t", 0): (offset, "", -1)})
        yield until(lambda: app.values[2:] == [11, 12, 13][offset:])
        yield app.stop()
    assert not any("old offset" in line for line in logbook.lines())


@on_loop(60)
def test_one_stale_response_causes_no_warning(logbook):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        app = yield read_two_records(kafka, worker_of)
        kafka.brokers[0].on("metadata", [Error(3)])
        yield app.consumer.cluster.refresh()
        append(kafka, 0, 3)
        yield until(lambda: app.values == [1, 2, 3])
        yield app.stop()
    assert not any("old offset" in line for line in logbook.lines())


@on_loop(60)
def test_reaching_the_old_offset_in_the_new_topic_causes_no_warning(logbook):
    with ScriptedCluster(1) as kafka:
        app = yield read_two_records(kafka, member_of)
        yield recreate(kafka, logbook, [b"11", b"12"])
        kafka.group(GROUP).commit({("t", 0): (-1, "", -1)})
        yield until(lambda: app.values == [1, 2, 11, 12])
        fetches = len(kafka.seen("offset_fetch"))
        kafka.brokers[0].on("heartbeat", [Error(27)])
        yield until(lambda: len(kafka.seen("offset_fetch")) > fetches)
        append(kafka, 0, 13)
        yield until(lambda: app.values == [1, 2, 11, 12, 13])
        yield app.stop()
    assert not any("old offset" in line for line in logbook.lines())
