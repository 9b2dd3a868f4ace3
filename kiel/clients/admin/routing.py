"""Routes admin requests to the responsible brokers, and retries when a role moves or a broker fails."""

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

# A stale or newly started broker may not know a topic. Try other brokers for this long before reporting it as unknown.
UNKNOWN_SECONDS = 1.0

# The key of the admin client's BrokerRotation.
ROTATION_KEY = "admin"

# The first version of FindCoordinator that asks about several groups at once
BATCHED = 4

TIMED_OUT = errors.named("REQUEST_TIMED_OUT").code
# Election errors that persist while a broker is down.
NO_CANDIDATES = {
    errors.named(name).code for name in ("PREFERRED_LEADER_NOT_AVAILABLE", "ELIGIBLE_LEADERS_NOT_AVAILABLE")
}

# Kafka quotes a config value that it rejects, and the value may be a misplaced password.
_REJECTED_VALUE = re.compile(r"(Invalid value) .*( for configuration)", re.DOTALL)

# {resource: id of the responsible broker, or the KielError from looking it up}
Routes = Dict[Any, Union[int, KielError]]


class Routing(OffsetLookup):
    """Sends the request for each resource to the broker that is responsible for it."""

    async def _ask_each(
        self,
        resources: Iterable[Any],
        route: Callable[[List[Any]], Awaitable[Routes]],
        request: Callable[[List[Any]], Any],
        is_change: bool = False,
    ) -> Dict[Any, Any]:
        """Return {resource: result or KielError}, retrying until `api_timeout_ms`.

        `request` builds the request for a list of resources, and its handler returns {resource: result or BrokerError}.
        A change that may have been applied is not retried: its result is an UncertainError.
        """
        self.check_usable()
        found: Dict[Any, Any] = {}
        left, attempt = list(dict.fromkeys(resources)), 0
        began = clock.now()
        while left:
            routes = await route(left)
            asked = collections.defaultdict(list)
            results: Dict[Any, Any] = {}
            for resource in left:
                where = routes[resource]
                if isinstance(where, KielError):
                    results[resource] = where
                else:
                    asked[where].append(resource)
            answers = [
                self._ask_once(broker_id, these, request(these), is_change) for broker_id, these in asked.items()
            ]
            for answer in await asyncio.gather(*answers):
                results.update(answer)
            pause, waited = self._tasks.backoff(attempt), clock.now() - began
            attempt += 1
            again = [resource for resource in left if _is_retriable(results[resource], waited, is_change)]
            if waited + pause > self.api_timeout_ms / 1000.0 or self.closing:
                results.update((resource, self._timeout_error(results[resource])) for resource in again)
                again = []
            found.update((resource, results[resource]) for resource in left if resource not in again)
            left = again
            if left:
                if any(_needs_metadata_refresh(results[resource]) for resource in left):
                    await self.cluster.heal()
                await self._tasks.sleep_unless_closing(pause)
        return found

    async def _ask(
        self, about: Any, route: Callable[..., Awaitable[Routes]], request: Any, is_change: bool = False
    ) -> Any:
        """Return the result of a request for one resource, or raise its error."""
        (found,) = checked(await self._ask_each([about], route, lambda _: request, is_change)).values()
        return found

    def _timeout_error(self, error: KielError) -> KielError:
        """Return the error to report when retries are exhausted."""
        if isinstance(error, UnknownTopicError):
            return error
        return DeadlineError(
            "admin request did not complete within %d ms (api_timeout_ms): %s" % (self.api_timeout_ms, error), error
        )

    async def _ask_once(self, broker_id: int, resources: List[Any], request: Any, is_change: bool) -> Dict[Any, Any]:
        """Send one request and return {resource: result or KielError}."""
        # The broker may use the request's entire timeout_ms before it responds.
        timeout_ms = self.request_timeout_ms * (2 if getattr(request, "timeout_ms", 0) else 1)
        try:
            # Connect first: after a failure here, the request was certainly not sent.
            await futures.shielded(self.cluster.connection(broker_id))
            results = await self.send({broker_id: request}, timeout_ms)
        except KielError as error:
            return dict.fromkeys(resources, error)
        result = results[broker_id]
        if isinstance(result, KielError):
            found = dict.fromkeys(resources, result)
        else:
            missing = KielError("the response from broker %d has no result for this resource" % broker_id)
            found = {resource: result.get(resource, missing) for resource in resources}
        if is_change:
            found = {key: UncertainError(each) if _may_be_applied(each) else each for key, each in found.items()}
        return found

    async def _ask_all(self, request: Callable[[], Any]) -> Dict[int, Any]:
        """Return {broker id: result} for all brokers. Start over if one leaves, as others may take over its state."""
        while True:
            await futures.shielded(self.cluster.refresh())
            asked = set(self.cluster.brokers)
            results = await self._ask_each(sorted(asked), self._at_brokers, lambda _: request())
            if asked.issubset(self.cluster.brokers):
                return checked(results)

    @property
    def _broker_ms(self) -> int:
        """The broker-side timeout for a request."""
        return int(self.request_timeout_ms)

    # -- routing functions

    async def _at_controller(self, resources: List[Any]) -> Routes:
        """Route to the controller. If it is unknown, use any broker, which forwards or rejects the request."""
        if self.cluster.controller_id not in self.cluster.brokers:
            await self.cluster.heal()
        if self.cluster.controller_id in self.cluster.brokers:
            return dict.fromkeys(resources, self.cluster.controller_id)
        return await self._at_any(resources)

    async def _at_any(self, resources: List[Any]) -> Routes:
        """Route to the next broker in the rotation."""
        candidates = self.cluster.in_turn(ROTATION_KEY)
        if not candidates:
            await self.cluster.heal()
            return dict.fromkeys(resources, NoBrokersError("the cluster metadata lists no brokers"))
        self.cluster.was_asked(ROTATION_KEY, candidates[0])
        return dict.fromkeys(resources, candidates[0])

    async def _at_brokers(self, broker_ids: List[int]) -> Routes:
        """Route each broker id to that broker."""
        if not set(broker_ids).issubset(self.cluster.brokers):
            await self.cluster.heal()
        known = self.cluster.brokers
        return {
            each: each if each in known else KielError("the cluster has no broker %d" % each) for each in broker_ids
        }

    async def _at_coordinators(self, groups: List[str]) -> Routes:
        (where,) = (await self._at_any([None])).values()
        try:
            if isinstance(where, KielError):
                raise where
            versions = (await futures.shielded(self.cluster.connection(where))).versions[GroupCoordinatorRequest.key]
        except KielError as error:
            return dict.fromkeys(groups, error)
        # Several groups in one request require Kafka 3.0.
        portions = [groups] if versions[1] >= BATCHED else [[group] for group in groups]
        asked = [GroupCoordinatorRequest(coordinator_keys=keys, key_type=GROUP) for keys in portions]
        found: Routes = {}
        for keys, results in zip(portions, await asyncio.gather(*[self.send({where: request}) for request in asked])):
            (result,) = results.values()
            found.update(dict.fromkeys(keys, result) if isinstance(result, KielError) else result)
        if not {each for each in found.values() if isinstance(each, int)}.issubset(self.cluster.brokers):
            await self.cluster.heal()
        return found

    def _at_coordinator_of(self, group: str) -> Callable[[List[Any]], Awaitable[Routes]]:
        """Return a function that routes every resource to the coordinator of `group`."""

        async def route(resources: List[Any]) -> Routes:
            return dict.fromkeys(resources, (await self._at_coordinators([group]))[group])

        return route

    async def _at_leaders(self, tps: List[Any]) -> Routes:
        """Route each (topic, partition) to its leader."""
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

    def handle_group_coordinator_response(self, response: Any) -> Routes:
        """Return {group: its coordinator's id, or BrokerError}."""
        reported = [response.coordinator(group) for group in response.request.coordinator_keys]
        return {
            each.key: errors.exception(each.error_code, about="group %s" % each.key)
            if each.error_code
            else each.node_id
            for each in reported
        }


def checked(results: Dict[Any, Any]) -> Dict[Any, Any]:
    """Return `results` if none is a KielError. Otherwise raise it, or an AdminError if there are several results."""
    failed = [error for error in results.values() if isinstance(error, KielError)]
    if failed:
        raise failed[0] if len(results) == 1 else AdminError(results)
    return results


def error_of(reported: Any, about: Any) -> Optional[BrokerError]:
    """Return the BrokerError in a response or one of its structs, or None on success."""
    if not reported.error_code:
        return None
    text = getattr(reported, "error_message", None)
    error: BrokerError = errors.exception(
        reported.error_code, about=about, text=text and _REJECTED_VALUE.sub(r"\1\2", text)
    )
    return error


def by_topic(results: Dict[Any, Any]) -> Dict[str, Dict[int, Any]]:
    """Convert {(topic, partition): result} to a sorted {topic: {partition: result}}."""
    found: Dict[str, Dict[int, Any]] = {}
    for (topic, partition), result in sorted(results.items(), key=lambda item: item[0]):
        found.setdefault(topic, {})[partition] = result
    return found


def _is_retriable(result: Any, waited: float, is_change: bool) -> bool:
    """Whether `result` is a retriable error."""
    if isinstance(result, UnknownTopicError):
        return result.retriable and not is_change and waited < UNKNOWN_SECONDS
    if isinstance(result, BrokerError):
        return result.retriable and result.code not in NO_CANDIDATES
    return isinstance(result, (BrokerConnectionError, NoBrokersError)) and not result.permanent


def _may_be_applied(result: Any) -> bool:
    """Whether a change may have been applied despite this error."""
    return isinstance(result, BrokerConnectionError) or getattr(result, "code", None) == TIMED_OUT


def _needs_metadata_refresh(error: KielError) -> bool:
    return not isinstance(error, BrokerError) or errors.lookup(error.code).reaction == errors.REFRESH_METADATA
