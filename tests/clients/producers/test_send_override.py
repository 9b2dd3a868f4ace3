"""A subclass cannot replace the dispatch with another client's send()."""

import pytest

import kiel
from tests.support.clients import connected
from tests.support.loop import on_loop


def like_aiokafka(self, topic, value=None, key=None, partition=None, timestamp_ms=None, headers=None):
    return self.produce(topic, value, key)


async def with_required_value(self, name, message):
    return self.produce(name, message)


def passing_everything(self, *arguments, **options):
    return kiel.Producer.send(self, *arguments, **options)


def with_unimported_type(self, requests: Unimported, timeout_ms=None, lane=None):  # noqa: F821
    return kiel.Producer.send(self, requests, timeout_ms, lane)


@pytest.mark.parametrize("send", [like_aiokafka, with_required_value])
def test_send_that_takes_a_record_is_refused(send):
    with pytest.raises(kiel.UsageError, match=r"Compatible\.send\(\).*dispatches.*produce\("):
        type("Compatible", (kiel.Producer,), {"send": send})("localhost")


@pytest.mark.embedded
@pytest.mark.parametrize("send", [passing_everything, with_unimported_type])
@on_loop()
def test_send_that_takes_requests_is_used(cluster, send):
    producer = yield connected(type("Observed", (kiel.Producer,), {"send": send})(cluster.brokers))
    assert (yield producer.produce("events", 1)).offset == 0
    yield producer.close()
