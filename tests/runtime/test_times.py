import datetime
import time

import pytest

import kiel
from kiel.exc import ConfigurationError
from kiel.runtime.times import ago, is_mistaken_for_offset, milliseconds
from tests.support.clients import connected
from tests.support.loop import on_loop

EPOCH = datetime.datetime(1970, 1, 1)


class East(datetime.tzinfo):
    """Two hours ahead of UTC."""

    def utcoffset(self, when):
        return datetime.timedelta(hours=2)

    def dst(self, when):
        return datetime.timedelta(0)


@pytest.mark.parametrize(
    "value, expected",
    [
        (EPOCH, 0),
        (datetime.datetime(2013, 1, 1, 5, 15, 0, 123456), 1357017300123),
        (datetime.datetime(2013, 1, 1, 7, 15, tzinfo=East()), 1357017300000),
        (datetime.datetime(2013, 1, 1, 1, 0, tzinfo=East()), 1356994800000),
        (datetime.datetime(1969, 12, 31, 23, 59, 59, 999000), 0),
        (datetime.datetime(1900, 1, 1), 0),
        (0, 0),
        (1357017300123, 1357017300123),
    ],
)
def test_milliseconds(value, expected, set_zone):
    set_zone("UTC0")
    assert milliseconds(value) == expected


@pytest.mark.parametrize("zone", ["CST-8", "EST5", "GMT0BST,M3.5.0/1,M10.5.0"])
def test_naive_datetime_is_refused_where_local_time_differs_from_utc(zone, set_zone):
    set_zone(zone)
    assert milliseconds(datetime.datetime(2013, 1, 1, 7, 15, tzinfo=East())) == 1357017300000
    with pytest.raises(ConfigurationError, match="2013-01-01 07:15:00 has no time zone"):
        milliseconds(datetime.datetime(2013, 1, 1, 7, 15))


@pytest.mark.parametrize(
    "when, message", [(datetime.datetime(2013, 1, 1), "no time zone"), (-datetime.timedelta(hours=1), "negative")]
)
@on_loop()
def test_ambiguous_time_raises_in_the_call_and_moves_nothing(cluster, set_zone, when, message):
    set_zone("CST-8")
    cluster.produce_many("events", range(3))
    consumer = yield connected(kiel.SingleConsumer(cluster.brokers))
    for call in (
        lambda: consumer.consume("events", start=when),
        lambda: consumer.subscribe(["events"], start=when),
        lambda: consumer.seek_to_time("events", when),
        lambda: consumer.stop_at("events", when),
        lambda: consumer.records("events", until=when),
    ):
        with pytest.raises(ConfigurationError, match=message):
            yield call()
    assert consumer.subscribed == []
    assert (yield consumer.consume("events", start=consumer.BEGINNING)) == [0, 1, 2]
    yield consumer.close()


@pytest.mark.parametrize("value", [None, "2013-01-01", -1, True, datetime.date(2013, 1, 1), datetime.timedelta(1)])
def test_what_is_no_time(value):
    with pytest.raises(ConfigurationError, match="a timestamp must be a datetime"):
        milliseconds(value)


def test_ago():
    before = time.time() * 1000
    found = ago(datetime.timedelta(hours=1, milliseconds=5))
    after = time.time() * 1000
    assert before - 1 <= found + 3600005 <= after + 1


def test_longer_ago_than_1970():
    assert ago(datetime.timedelta(days=365000)) == 0
    assert ago(datetime.timedelta.max) == 0


def test_large_offset_is_no_timestamp_if_a_log_has_reached_it():
    assert is_mistaken_for_offset(1714564800, [5, 1714564799])
    assert not is_mistaken_for_offset(1714564800, [5, 1714564800])
