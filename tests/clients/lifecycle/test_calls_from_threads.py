"""A call that does not check its thread still starts its background work on the client's event loop."""

from concurrent.futures import ThreadPoolExecutor

from kiel.testing import EmbeddedCluster
from tests.support.clients import GROUP, member_of
from tests.support.loop import on_loop
from tests.support.waiting import until


def in_thread(call):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call).result()


@on_loop()
def test_acknowledge_keeps_auto_commit_running():
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        consumer = yield member_of(cluster)
        for number in range(2):
            cluster.produce("t", number)
            assert (yield consumer.consume("t", timeout_ms=60000)) == [number]
            in_thread(consumer.acknowledge)
            yield cluster.caught_up(GROUP, "t")
        assert (yield consumer.committed("t")) == {0: 2}
        yield consumer.close()


@on_loop()
def test_health_looks_up_the_lag():
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.produce("t", 0)
        consumer = yield member_of(cluster)
        yield consumer.consume("t", timeout_ms=60000)
        consumer.pause("t")
        cluster.produce("t", 1)
        assert in_thread(consumer.health)["is_member"]
        yield until(lambda: in_thread(consumer.health)["partitions"]["t"][0]["lag"] == 1)
        yield consumer.close(acknowledge=True)
