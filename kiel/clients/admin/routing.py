"""Whom an Admin asks, and what it does when another broker has to be asked, or none answers."""

from __future__ import annotations

import asyncio
import collections
import re
from typing import Any, Awaitable, Callable, Dict, Iterable, List, Optional, Union

from kiel import clock, futures
from kiel.clients.lookup import OffsetLookup
from kiel.exc import (
    AdminError,
    BrokerConnectionError,
    BrokerError,
    DeadlineError,
    KielError,
    NoBrokersError,
    UncertainError,
    UnknownTopicError,
)
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest

# A broker that has just started, or is behind, may not know of a topic. What others haven't heard of either after so
# long isn't there.
UNKNOWN_SECONDS = 1.0

# What turns are taken about (kiel.cluster)
QUESTION = "admin"

# The first version of FindCoordinator that asks about several groups at once
BATCHED = 4

TIMED_OUT = errors.named("REQUEST_TIMED_OUT").code
# What an election ends with as long as a broker is down
NO_CANDIDATES = {
    errors.named(name).code for name in ("PREFERRED_LEADER_NOT_AVAILABLE", "ELIGIBLE_LEADERS_NOT_AVAILABLE")
}

# Kafka quotes a config value that it rejects, and the value may be a misplaced password.
_REJECTED_VALUE = re.compile(r"(Invalid value) .*( for configuration)", re.DOTALL)

# {thing: id of the broker to ask about it, or the KielError that says why there is none}
Places = Dict[Any, Union[int, KielError]]


class Routing(OffsetLookup):
    """Sends requests about many things, each to the broker that answers for it."""

    async def _ask_each(
        self,
        things: Iterable[Any],
        places: Callable[[List[Any]], Awaitable[Places]],
        request: Callable[[List[Any]], Any],
        is_change: bool = False,
    ) -> Dict[Any, Any]:
        """{thing: its result, or the KielError}, tried until `api_timeout_ms` have passed.

        `request` makes one for some of the things, whose handler gives {thing: result or BrokerError}. What may have
        changed something isn't sent again: there the result is an UncertainError.
        """
        self.check_usable()
        found: Dict[Any, Any] = {}
        left, attempt = list(dict.fromkeys(things)), 0
        began = clock.now()
        while left:
            placed = await places(left)
            asked = collections.defaultdict(list)
            results: Dict[Any, Any] = {}
            for thing in left:
                where = placed[thing]
                if isinstance(where, KielError):
                    results[thing] = where
                else:
                    asked[where].append(thing)
            answers = [
                self._ask_once(broker_id, these, request(these), is_change) for broker_id, these in asked.items()
            ]
            for answer in await asyncio.gather(*answers):
                results.update(answer)
            pause, waited = self._tasks.backoff(attempt), clock.now() - began
            attempt += 1
            again = [thing for thing in left if _may_pass(results[thing], waited, is_change)]
            if waited + pause > self.api_timeout_ms / 1000.0 or self.closing:
                results.update((thing, self._late(results[thing])) for thing in again)
                again = []
            found.update((thing, results[thing]) for thing in left if thing not in again)
            left = again
            if left:
                if any(_calls_for_metadata(results[thing]) for thing in left):
                    await self.cluster.heal()
                await self._tasks.sleep_unless_closing(pause)
        return found

    async def _ask(
        self, about: Any, places: Callable[..., Awaitable[Places]], request: Any, is_change: bool = False
    ) -> Any:
        """The result of one request about one thing; its error is raised."""
        (found,) = checked(await self._ask_each([about], places, lambda _: request, is_change)).values()
        return found

    def _late(self, error: KielError) -> KielError:
        """What is told of something that was tried for long enough."""
        if isinstance(error, UnknownTopicError):
            return error
        return DeadlineError(
            "admin request did not complete within %d ms (api_timeout_ms): %s" % (self.api_timeout_ms, error), error
        )

    async def _ask_once(self, broker_id: int, things: List[Any], request: Any, is_change: bool) -> Dict[Any, Any]:
        """{thing: result or KielError} of one request."""
        # A broker may need all of the time that it is given.
        timeout_ms = self.request_timeout_ms * (2 if getattr(request, "timeout_ms", 0) else 1)
        try:
            # (As long as that fails nothing was asked for.)
            await futures.shielded(self.cluster.connection(broker_id))
            results = await self.send({broker_id: request}, timeout_ms)
        except KielError as error:
            return dict.fromkeys(things, error)
        result = results[broker_id]
        if isinstance(result, KielError):
            found = dict.fromkeys(things, result)
        else:
            missing = KielError("the response from broker %d has no result for this resource" % broker_id)
            found = {thing: result.get(thing, missing) for thing in things}
        if is_change:
            found = {thing: UncertainError(each) if _may_be_done(each) else each for thing, each in found.items()}
        return found

    async def _ask_all(self, request: Callable[[], Any]) -> Dict[int, Any]:
        """{broker_id: result} of all brokers: when one has left, the others may have taken over what it had."""
        while True:
            await futures.shielded(self.cluster.refresh())
            asked = set(self.cluster.brokers)
            results = await self._ask_each(sorted(asked), self._at_brokers, lambda _: request())
            if asked.issubset(self.cluster.brokers):
                return checked(results)

    @property
    def _broker_ms(self) -> int:
        """How long a broker may take for what it is asked for."""
        return int(self.request_timeout_ms)

    # -- places

    async def _at_controller(self, things: List[Any]) -> Places:
        """While none is known any broker is asked: it hands it on, or says that it can't."""
        if self.cluster.controller_id not in self.cluster.brokers:
            await self.cluster.heal()
        if self.cluster.controller_id in self.cluster.brokers:
            return dict.fromkeys(things, self.cluster.controller_id)
        return await self._at_any(things)

    async def _at_any(self, things: List[Any]) -> Places:
        """Another one each time."""
        candidates = self.cluster.in_turn(QUESTION)
        if not candidates:
            await self.cluster.heal()
            return dict.fromkeys(things, NoBrokersError("the cluster metadata lists no brokers"))
        self.cluster.was_asked(QUESTION, candidates[0])
        return dict.fromkeys(things, candidates[0])

    async def _at_brokers(self, broker_ids: List[int]) -> Places:
        """Each is asked about itself."""
        if not set(broker_ids).issubset(self.cluster.brokers):
            await self.cluster.heal()
        known = self.cluster.brokers
        return {
            each: each if each in known else KielError("the cluster has no broker %d" % each) for each in broker_ids
        }

    async def _at_coordinators(self, groups: List[str]) -> Places:
        (where,) = (await self._at_any([None])).values()
        try:
            if isinstance(where, KielError):
                raise where
            versions = (await futures.shielded(self.cluster.connection(where))).versions[GroupCoordinatorRequest.key]
        except KielError as error:
            return dict.fromkeys(groups, error)
        # (Several in one request take Kafka 3.0.)
        portions = [groups] if versions[1] >= BATCHED else [[group] for group in groups]
        asked = [GroupCoordinatorRequest(coordinator_keys=keys, key_type=GROUP) for keys in portions]
        found: Places = {}
        for keys, results in zip(portions, await asyncio.gather(*[self.send({where: request}) for request in asked])):
            (result,) = results.values()
            found.update(dict.fromkeys(keys, result) if isinstance(result, KielError) else result)
        if not {each for each in found.values() if isinstance(each, int)}.issubset(self.cluster.brokers):
            await self.cluster.heal()
        return found

    def _at_coordinator_of(self, group: str) -> Callable[[List[Any]], Awaitable[Places]]:
        """For what is all about one group."""

        async def places(things: List[Any]) -> Places:
            return dict.fromkeys(things, (await self._at_coordinators([group]))[group])

        return places

    async def _at_leaders(self, tps: List[Any]) -> Places:
        """Those of (topic, partition)s."""
        missing: Dict[str, KielError] = {}
        await self._learn_of({topic for topic, _ in tps})
        for topic in {topic for topic, _ in tps}:
            try:
                await self.cluster.topic(topic, 1000 * UNKNOWN_SECONDS)
            except KielError as error:
                missing[topic] = error
        return {tp: missing.get(tp[0]) or self._leader(*tp) for tp in tps}

    def _leader(self, topic: str, partition: int) -> Union[int, KielError]:
        about = "%s[%d]" % (topic, partition)
        if partition not in self.cluster.topics.get(topic, (partition,)):
            return errors.exception(errors.named("UNKNOWN_TOPIC_OR_PARTITION").code, about=about)
        leader = self.cluster.leader(topic, partition)
        if leader is None:
            return errors.exception(errors.named("LEADER_NOT_AVAILABLE").code, about=about)
        return leader

    def handle_group_coordinator_response(self, response: Any) -> Places:
        """{group: its coordinator's id, or the BrokerError}."""
        told = [response.coordinator(group) for group in response.request.coordinator_keys]
        return {
            each.key: errors.exception(each.error_code, about="group %s" % each.key)
            if each.error_code
            else each.node_id
            for each in told
        }


def checked(results: Dict[Any, Any]) -> Dict[Any, Any]:
    """`results`, {thing: result or KielError}, if none is an error; else that is raised, or an AdminError."""
    failed = [error for error in results.values() if isinstance(error, KielError)]
    if failed:
        raise failed[0] if len(results) == 1 else AdminError(results)
    return results


def error_of(told: Any, about: Any) -> Optional[BrokerError]:
    """The BrokerError that an answer, or a part of one, tells; None if all went well."""
    if not told.error_code:
        return None
    text = getattr(told, "error_message", None)
    error: BrokerError = errors.exception(
        told.error_code, about=about, text=text and _REJECTED_VALUE.sub(r"\1\2", text)
    )
    return error


def by_topic(results: Dict[Any, Any]) -> Dict[str, Dict[int, Any]]:
    """{topic: {partition: result}} of {(topic, partition): result}, in order."""
    found: Dict[str, Dict[int, Any]] = {}
    for (topic, partition), result in sorted(results.items(), key=lambda item: item[0]):
        found.setdefault(topic, {})[partition] = result
    return found


def _may_pass(result: Any, waited: float, is_change: bool) -> bool:
    """Whether the same may go through later."""
    if isinstance(result, UnknownTopicError):
        return result.retriable and not is_change and waited < UNKNOWN_SECONDS
    if isinstance(result, BrokerError):
        return result.retriable and result.code not in NO_CANDIDATES
    return isinstance(result, (BrokerConnectionError, NoBrokersError)) and not result.permanent


def _may_be_done(result: Any) -> bool:
    """Whether a change may have been made though this came of it."""
    return isinstance(result, BrokerConnectionError) or getattr(result, "code", None) == TIMED_OUT


def _calls_for_metadata(error: KielError) -> bool:
    return not isinstance(error, BrokerError) or errors.lookup(error.code).reaction == errors.REFRESH_METADATA
