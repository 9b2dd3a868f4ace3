"""What becomes of a transaction, and of its consumer's records, where nobody hears whether it is committed."""

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import exc
from tests.clients.test_transaction_ends import lost_after
from tests.clients.test_transactions import with_input
from tests.support.loop import on_loop
from tests.support.scripted import Never
from tests.support.transactional import PROTOCOLS, begun, connected, ended, scripted
from tests.support.waiting import failure, until


@gen.coroutine
def in_doubt(cluster, answer, consumer=None):
    """(a producer, its transaction of the consumer's records): `answer` is all that the coordinator says of its end."""
    producer = yield connected(cluster, api_timeout_ms=300, request_timeout_ms=200)
    transaction = yield begun(producer, consumer)
    if consumer is not None:
        assert (yield consumer.consume("in")) == [b"a"]
    yield producer.produce("t", b"x")
    cluster.brokers[0].on("end_txn", answer)
    assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
    raise gen.Return((producer, transaction))


@gen.coroutine
def consumed_by_another(cluster, consumer):
    """What the consumer gives next, in a transaction of another producer."""
    other = yield connected(cluster)
    values = []
    transaction = yield begun(other, consumer)
    cluster.put_messages("in", 0, [b"b"])
    while not values:
        values = yield consumer.consume("in")
    if values == [b"a"]:
        values += yield consumer.consume("in")
    yield transaction.commit()
    yield other.close()
    raise gen.Return(values)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("is_done", [False, True], ids=["not done", "done"])
@on_loop(timeout=10)
def test_close_finds_out_what_has_become_of_it(is_done, protocol):
    with scripted(protocol) as cluster:
        consumer = yield with_input(cluster, b"a")
        answer = lost_after(cluster.brokers[0]) if is_done else Never()
        producer, _ = yield in_doubt(cluster, answer, consumer)
        cluster.brokers[0].on("end_txn", None)
        yield producer.close()
        assert ended(cluster) == [("committed", [b"x"])]
        assert (yield consumed_by_another(cluster, consumer)) == [b"b"]
        assert cluster.transactional("id").ended[1:] == [("committed", [], {("in", 0): 2})]
        yield consumer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("is_done, again", [(False, [b"a", b"b"]), (True, [b"b"])], ids=["not done", "done"])
@on_loop(timeout=10)
def test_records_come_again_if_it_turns_out_that_it_was_not_committed(is_done, again, protocol, logbook):
    with scripted(protocol) as cluster:
        consumer = yield with_input(cluster, b"a")
        answer = lost_after(cluster.brokers[0]) if is_done else Never()
        producer, transaction = yield in_doubt(cluster, answer, consumer)
        started = producer.loop.time()
        yield producer.close(timeout_ms=100 if is_done else 1000)
        assert producer.loop.time() - started < 2 and not producer._tasks._running
        logbook.expect("last commit is unknown")
        assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
        cluster.brokers[0].on("end_txn", None)
        assert (yield consumed_by_another(cluster, consumer)) == again
        assert ended(cluster)[0] == ("committed" if is_done else "aborted", [b"x"])
        assert cluster.transactional("id").ended[1:] == [("committed", [], {("in", 0): 2})]
        yield consumer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_who_is_fenced_after_the_commit_was_made_does_not_have_its_records_again(protocol):
    with scripted(protocol) as cluster:
        (consumer, producer) = yield [with_input(cluster, b"a"), connected(cluster)]
        asked_again = Future()
        transaction = yield begun(producer, consumer)
        assert (yield consumer.consume("in")) == [b"a"]
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [lost_after(cluster.brokers[0]), lambda call: asked_again])
        committing = transaction.commit()
        yield until(lambda: ended(cluster))
        for _ in range(2):
            # (One epoch later an answer that was lost is still given again.)
            yield (yield connected(cluster)).close()
        asked_again.set_result(None)
        assert isinstance((yield failure(committing)), exc.FencedError)
        yield producer.close()
        assert (yield consumed_by_another(cluster, consumer)) == [b"b"]
        yield consumer.close()
