"""Moves a client off a broker that still responds, but has lost its controller or ZooKeeper.

Such a broker never learns of its successors. It answers fetches with no records and no error, its writes time out,
and its logs end early. Only another broker, the witness, can expose it. A check does not trust the witness beyond that:

- It only moves partitions to their successors. A partition without one stays with the broker that still serves it.
- It abandons no request, and closes only connections that are idle.
- If a stale witness names a former leader, that broker's error or the next check corrects it.

A client asks a witness after a produce error, and every 15 s while a broker's fetches are empty. It connects to one if
necessary. A member that looks its coordinator up does not trust a broker that names itself: it asks another one, for up
to 3 s.

A client also replaces a connection after 5 s of routing errors, in case DNS led it to another broker.
"""

import random
from collections.abc import Callable
from typing import Any

from tornado import gen, ioloop
lazy from tornado.concurrent import Future

from kiel.cluster.connection_pool import WITNESS_LANE, ConnectionPool, Lane
from kiel.exc import KielError
from kiel.runtime import clock, escaping, futures
lazy from kiel.cluster.topic_metadata import TopicMetadataCache
lazy from kiel.protocol.metadata import MetadataResponseBroker

log = escaping.logger(__name__)

# A broker is suspected once its fetches have been empty for this long. A client checks at the same interval.
QUIET_SECONDS = 15.0

# That interval, if each check must list every topic
QUIET_LISTING_SECONDS = 120.0

# The shortest interval between checks for produce errors. The first error may precede the election.
FAILED_WRITES_SECONDS = 5.0

# A confirmation asks a second witness if the first fails, or has not responded after WITNESS_PATIENCE seconds.
CONFIRMING_WITNESSES = 2
WITNESS_PATIENCE = 0.5

# A confirmation fails without a response in this time.
CONFIRM_SECONDS = 3.0


class IsolationDetector:
    """``running`` is {witness: Future of its check}. A witness is not asked again until it has responded.
    ``confirmations`` has the Futures of the requests of ``confirm_leader``.

    :param list_brokers: requests some topics from a witness in a lane, and returns the brokers that it lists
    :param learn_successors: requests some topics from a witness in a lane, and applies their new leaders
    :param fewest_topics: returns the topics to name in a request for the broker list, or None if it must list all
    """

    def __init__(
        self,
        pool: ConnectionPool,
        topics: TopicMetadataCache,
        list_brokers: Callable[[int, list[str], Lane], Future[list[MetadataResponseBroker]]],
        learn_successors: Callable[[int, list[str], Lane], Future[None]],
        fewest_topics: Callable[[int], list[str] | None],
    ) -> None:
        self.running: dict[int, Future[None]] = {}
        self.confirmations: set[Future[Any]] = set()
        self._pool = pool
        self._topics = topics
        self._list_brokers = list_brokers
        self._learn_successors = learn_successors
        self._fewest_topics = fewest_topics
        self._suspects: set[int] = set()  # since the last check
        self._asked_at: dict[int, float] = {}
        self._next_check_at = float("-inf")

    def note_empty_fetch(self, broker_id: int, quiet_since: float) -> None:
        """The broker has returned no records since `quiet_since`. One check covers all brokers but its witness."""
        if clock.now() >= quiet_since + QUIET_SECONDS:
            self._suspect(broker_id, QUIET_SECONDS, self._check_broker_list)

    def note_failed_write(self, broker_id: int) -> None:
        """The broker has failed a write, although it does not deny being the leader."""
        self._suspect(broker_id, FAILED_WRITES_SECONDS, self._check_leaders)

    @gen.coroutine
    def confirm_leader(self, broker_id: int | None, topics: list[str]) -> Any:
        """Apply any successors that a witness names, before the caller relies on where the broker's logs end.

        Returns whether a witness has responded.
        """
        witnesses = [each for each in self._pool.by_readiness() if each != broker_id]
        confirming = futures.first_answer(
            witnesses[:CONFIRMING_WITNESSES],
            lambda witness: self._start_confirmation(witness, topics),
            lambda witness: WITNESS_PATIENCE,
            lambda late: None,
        )
        try:
            witness, _ = yield futures.within(CONFIRM_SECONDS, confirming)
        except gen.TimeoutError:
            log.debug("no other broker has confirmed the leaders that broker %s names", broker_id)
            witness = None
        return witness is not None

    def _start_confirmation(self, witness: int, topics: list[str]) -> Future[Any]:
        confirming: Future[Any] = self._confirm(witness, topics)
        self.confirmations.add(confirming)
        confirming.add_done_callback(self.confirmations.discard)
        return confirming

    @gen.coroutine
    def _confirm(self, witness: int, topics: list[str]) -> Any:
        """Return (`witness`, None or its error)."""
        shared = self._pool.connected(witness)
        # The caller waits, so this request must not follow a long poll.
        lane = WITNESS_LANE if shared is None or shared.pending else None
        try:
            yield self._learn_successors(witness, topics, lane)
        except KielError as error:
            log.debug("cannot get the leaders from broker %d: %s", witness, error)
            return (witness, error)
        return (witness, None)

    def _suspect(self, broker_id: int, interval: float, check: Callable[[int], Future[None]]) -> None:
        self._suspects.add(broker_id)
        now = clock.now()
        if now < self._next_check_at:
            return
        self._next_check_at = now + interval
        witness = self._choose_witness()
        self._suspects.clear()
        if witness is not None:
            self._asked_at[witness] = now
            self.running[witness] = self._run(check, witness)
            # Nobody awaits the check, so the event loop logs an unexpected error.
            ioloop.IOLoop.current().add_future(self.running[witness], lambda ended: ended.result())

    def _choose_witness(self) -> int | None:
        """The connected brokers take turns, because the witness may be the isolated one."""
        self.running = {witness: check for witness, check in self.running.items() if not check.done()}
        candidates = [each for each in self._pool if each not in self.running and self._suspects != {each}]
        connected = [each for each in candidates if self._pool.connected(each, self._lane(each)) is not None]
        # A new connection is needed only if the connected brokers cannot vouch for every suspect.
        if len(connected) > 1 or not self._suspects.issuperset(connected):
            candidates = connected
        if not candidates:
            return None
        random.shuffle(candidates)
        return min(candidates, key=lambda each: self._asked_at.get(each, float("-inf")))

    def _lane(self, witness: int) -> Lane:
        """Every idle consumer checks, so it shares a connection if it can. A long poll may delay the response."""
        return WITNESS_LANE if self._pool.connected(witness) is None else None

    @gen.coroutine
    def _run(self, check: Callable[[int], Future[None]], witness: int) -> Any:
        try:
            yield check(witness)
        except KielError as error:
            log.debug("cannot get the broker list from broker %d: %s", witness, error)

    @gen.coroutine
    def _check_broker_list(self, witness: int) -> Any:
        """Request no partitions unless the broker list has changed, because a healthy cluster gets this request too."""
        fewest = self._fewest_topics(witness)
        if fewest is None:
            self._next_check_at = clock.now() + QUIET_LISTING_SECONDS
        brokers = yield self._list_brokers(witness, fewest or [], self._lane(witness))
        listed = {each.node_id for each in brokers}
        if not listed:
            # The witness is starting.
            return
        # A broker that has stopped has also closed its connections.
        isolated = self._connected_brokers() - listed
        # This may be a leader that an earlier, stale witness has omitted.
        unknown = listed.difference(self._pool.brokers)
        if isolated or unknown:
            yield self._check_leaders(witness)

    @gen.coroutine
    def _check_leaders(self, witness: int) -> Any:
        if not self._topics.known:
            return
        connected = self._connected_brokers()
        yield self._learn_successors(witness, sorted(self._topics.known), self._lane(witness))
        # The pool keeps an unlisted broker for as long as it leads a partition.
        for each in sorted(connected.difference(self._pool.brokers)):
            log.info("broker %d is connected, but broker %d no longer lists it; using its successors", each, witness)
            # It would keep answering heartbeats. Without a connection, a member looks up its coordinator again.
            for lane in self._pool.lanes(each):
                self._pool.disconnect_if_idle(each, lane)

    def _connected_brokers(self) -> set[int]:
        return {each for each in self._pool if self._pool.lanes(each)}
