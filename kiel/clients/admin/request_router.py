"""Routes admin requests to the responsible brokers, and retries when a role moves or a broker fails."""

import asyncio
import collections
import itertools
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from kiel.clients.admin.per_resource_results import Results, checked, successes
from kiel.clients.internal.lookup import OffsetLookup
from kiel.cluster.coordinator import KINDS
from kiel.exc import (
    BrokerConnectionError,
    BrokerError,
    ClosedError,
    DeadlineError,
    KielError,
    NoBrokersError,
    UncertainError,
    UnknownTopicError,
)
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest, GroupCoordinatorResponse
from kiel.protocol.schema import Request
from kiel.runtime import clock, futures
from kiel.type_aliases import TP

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

# The share of a call's remaining time that a preliminary step may use.
PRELIMINARY_SHARE = 0.8

# {resource: id of the responsible broker, or the KielError from looking it up}
Routes = dict[Any, int | KielError]
Router = Callable[[list[Any]], Awaitable[Routes]]


class RequestRouter(OffsetLookup):
    """Sends the request for each resource to the broker that is responsible for it.

    A call with several steps takes one ``_deadline()`` and passes it to each of them.
    """

    def _deadline(self) -> float:
        """Return the deadline of a call that starts now."""
        return float(clock.now() + self.api_timeout_ms / 1000.0)

    async def _request_each(
        self,
        resources: Iterable[Any],
        route: Router,
        request: Callable[[list[Any]], Request],
        is_change: bool = False,
        deadline: float | None = None,
        is_enough: Callable[[Results], bool] = lambda results: False,
    ) -> Results:
        """Return {resource: result or KielError}, retrying until the deadline or until the result `is_enough`.

        `request` builds the request for a list of resources, and its handler returns {resource: result or BrokerError}.
        A change that may have been applied is not retried: its result is an UncertainError.
        """
        self.check_usable()
        began = clock.now()
        end = self._deadline() if deadline is None else deadline
        results: Results = dict.fromkeys(resources)
        if not await self._first_connection.wait(end - began):
            raise self._timeout_error(self._first_connection.error)

        pending = list(results)
        attempt = 0
        while pending:
            routes = await self._within(end, route(pending))
            latest = dict.fromkeys(pending, routes) if isinstance(routes, KielError) else dict(routes)
            routed = successes(latest)
            latest.update(await self._request_brokers(routed, request, is_change, end))
            for resource in pending:
                # The previous attempt's error explains more than the expiry of this one.
                is_expired = attempt and isinstance(latest[resource], DeadlineError)
                results[resource] = self._timeout_error(results[resource]) if is_expired else latest[resource]
            waited = clock.now() - began
            pending = [each for each in pending if _is_retriable(latest[each], waited, is_change and each in routed)]
            if not pending or is_enough(results):
                break
            if any(_needs_metadata_refresh(results[resource]) for resource in pending):
                await self._within(end, self.cluster.heal())
            if not await self._back_off(attempt, end):
                results.update({resource: self._final_error(results[resource]) for resource in pending})
                break
            attempt += 1
        return results

    async def _ask(
        self,
        about: Any,
        route: Callable[..., Awaitable[Routes]],
        request: Request,
        is_change: bool = False,
        deadline: float | None = None,
    ) -> Any:
        """Return the result of a request for one resource, or raise its error."""
        return checked(await self._request_each([about], route, lambda _: request, is_change, deadline))[about]

    async def _request_all_brokers(self, request: Callable[[], Request], deadline: float) -> Results:
        """Return {broker id: result or KielError}. Start over if a broker leaves, as others may take over its state."""
        while True:
            await self._refresh_metadata(deadline)
            asked = set(self.cluster.brokers)
            results = await self._request_each(sorted(asked), self._at_brokers, lambda _: request(), deadline=deadline)
            if asked.issubset(self.cluster.brokers) or clock.now() >= deadline:
                return results

    async def _refresh_metadata(self, deadline: float) -> None:
        """Refresh the cluster metadata, or raise the last error."""
        self.check_usable()
        unreachable = None
        for attempt in itertools.count():
            result = await self._within(deadline, futures.shielded(self.cluster.refresh()))
            if not (is_unreachable(result) and await self._back_off(attempt, deadline)):
                break
            unreachable = result
        self.check_usable()
        checked({"metadata": unreachable if unreachable and isinstance(result, DeadlineError) else result})

    async def _request_brokers(
        self, routes: dict[Any, int], request: Callable[[list[Any]], Request], is_change: bool, deadline: float
    ) -> Results:
        """Send one request to each broker of {resource: broker id}, concurrently."""
        by_broker = collections.defaultdict(list)
        for resource, broker_id in routes.items():
            by_broker[broker_id].append(resource)
        requests = {broker_id: request(resources) for broker_id, resources in by_broker.items()}
        responses = await asyncio.gather(
            *[self._ask_once(each, by_broker[each], requests[each], is_change, deadline) for each in by_broker]
        )
        return {resource: result for response in responses for resource, result in response.items()}

    async def _ask_once(
        self, broker_id: int, resources: list[Any], request: Request, is_change: bool, deadline: float
    ) -> Results:
        """Send one request and return {resource: result or KielError}."""
        # Connect first: after a failure here, the request was certainly not sent.
        connection = await self._within(deadline, futures.shielded(self.cluster.connection(broker_id)))
        if isinstance(connection, KielError):
            return dict.fromkeys(resources, connection)
        if clock.now() >= deadline:
            return dict.fromkeys(resources, self._timeout_error(None))
        result = await self._within(deadline, self._send_to(broker_id, request))
        if isinstance(result, DeadlineError):
            result = self._timeout_error(KielError("broker at %s did not respond" % connection.address))
        if isinstance(result, KielError):
            found = dict.fromkeys(resources, result)
        else:
            missing = KielError("the response from broker %d has no result for this resource" % broker_id)
            found = {resource: result.get(resource, missing) for resource in resources}
        if is_change:
            found = {key: UncertainError(each) if _may_be_applied(each) else each for key, each in found.items()}
        return found

    async def _send_to(self, broker_id: int, request: Request) -> Any:
        # The broker may use the request's entire timeout_ms before it responds. A timeout closes the connection and
        # fails other calls too, so it is not shortened to the time that this call has left.
        timeout_ms = min(self.request_timeout_ms + getattr(request, "timeout_ms", 0), self.api_timeout_ms)
        return (await self.send({broker_id: request}, timeout_ms))[broker_id]

    async def _within(self, deadline: float, step: Awaitable[Any]) -> Any:
        """Return the result or KielError of `step`. At the deadline, cancel it and return a DeadlineError."""
        task = futures.keep_quiet(asyncio.ensure_future(step))
        try:
            if not task.done():
                await asyncio.wait([task], timeout=max(0, deadline - clock.now()))
            return task.result() if task.done() else self._timeout_error(None)
        except KielError as error:
            return error
        finally:
            task.cancel()

    async def _back_off(self, attempt: int, deadline: float) -> bool:
        """Wait before a retry. Return False immediately if there is no time for one."""
        pause = self._tasks.backoff(attempt)
        if self.closing or clock.now() + pause > deadline:
            return False
        await self._tasks.sleep_unless_closing(pause)
        return True

    def _final_error(self, cause: KielError) -> KielError:
        """Return the error to report when close() or the deadline prevents a retry."""
        return ClosedError("this %s is closed" % type(self).__name__) if self.closing else self._timeout_error(cause)

    def _timeout_error(self, cause: BaseException | None) -> KielError:
        """Return the error to report at the deadline."""
        if isinstance(cause, UnknownTopicError):
            return cause
        text = "admin request did not complete within %d ms (api_timeout_ms): %s"
        return DeadlineError(text % (self.api_timeout_ms, cause or "no response"), cause)

    @property
    def _broker_ms(self) -> int:
        """The broker-side timeout for a request."""
        return int(min(self.request_timeout_ms, self.api_timeout_ms))

    # -- routing functions

    async def _at_controller(self, resources: list[Any]) -> Routes:
        """Route to the controller. If it is unknown, use any broker, which forwards or rejects the request."""
        if self.cluster.controller_id not in self.cluster.brokers:
            await self.cluster.heal()
        if self.cluster.controller_id in self.cluster.brokers:
            return dict.fromkeys(resources, self.cluster.controller_id)
        return await self._at_any(resources)

    async def _at_any(self, resources: list[Any]) -> Routes:
        """Route to the next broker in the rotation."""
        candidates = self.cluster.in_turn(ROTATION_KEY)
        if not candidates:
            await self.cluster.heal()
            return dict.fromkeys(resources, NoBrokersError("the cluster metadata lists no brokers"))
        self.cluster.was_asked(ROTATION_KEY, candidates[0])
        return dict.fromkeys(resources, candidates[0])

    async def _at_brokers(self, broker_ids: list[int]) -> Routes:
        """Route each broker id to that broker."""
        if not set(broker_ids).issubset(self.cluster.brokers):
            await self.cluster.heal()
        known = self.cluster.brokers
        return {
            each: each if each in known else KielError("the cluster has no broker %d" % each) for each in broker_ids
        }

    async def _at_coordinators(self, groups: list[str], key_type: int = GROUP) -> Routes:
        """Route each consumer group, or transactional id, to its coordinator."""
        (where,) = (await self._at_any([None])).values()
        try:
            if isinstance(where, KielError):
                raise where
            versions = (await futures.shielded(self.cluster.connection(where))).versions[GroupCoordinatorRequest.key]
        except KielError as error:
            return dict.fromkeys(groups, error)
        # Several groups in one request require Kafka 3.0.
        batches = [groups] if versions[1] >= BATCHED else [[group] for group in groups]
        asked = [GroupCoordinatorRequest(coordinator_keys=keys, key_type=key_type) for keys in batches]
        found: Routes = {}
        for keys, result in zip(batches, await asyncio.gather(*[self._send_to(where, request) for request in asked])):
            found.update(dict.fromkeys(keys, result) if isinstance(result, KielError) else result)
        if not {each for each in found.values() if isinstance(each, int)}.issubset(self.cluster.brokers):
            await self.cluster.heal()
        return found

    def _at_coordinator_of(self, group: str) -> Router:
        """Return a function that routes every resource to the coordinator of `group`."""

        async def route(resources: list[Any]) -> Routes:
            return dict.fromkeys(resources, (await self._at_coordinators([group]))[group])

        return route

    async def _at_leaders(self, tps: list[TP]) -> Routes:
        """Route each (topic, partition) to its leader. Refresh the metadata if it has none for one of them."""
        unknown = [tp for tp in tps if self.cluster.leader(*tp) is None]
        unroutable: Routes = {}
        if unknown:
            for topic, _ in unknown:
                self.cluster.track(topic)
            try:
                await futures.shielded(self.cluster.refresh())
            except KielError as error:
                unroutable = dict.fromkeys(unknown, error)
        return {tp: unroutable.get(tp) or self._leader(*tp) for tp in tps}

    def _leader(self, topic: str, partition: int) -> int | KielError:
        about = "%s[%d]" % (topic, partition)
        if topic not in self.cluster.topics and topic in self.cluster.topic_errors:
            return self.cluster.topic_errors[topic]
        if partition not in self.cluster.topics.get(topic, (partition,)):
            return errors.exception(errors.named("UNKNOWN_TOPIC_OR_PARTITION").code, about=about)
        leader = self.cluster.leader(topic, partition)
        if leader is None:
            return errors.exception(errors.named("LEADER_NOT_AVAILABLE").code, about=about)
        return leader

    def handle_group_coordinator_response(self, response: GroupCoordinatorResponse) -> Routes:
        """Return {group: its coordinator's id, or BrokerError}."""
        reported = [response.coordinator(group) for group in response.request.coordinator_keys]
        return {
            each.key: errors.exception(each.error_code, about="%s %s" % (KINDS[response.request.key_type], each.key))
            if each.error_code
            else each.node_id
            for each in reported
        }


def preliminary(deadline: float) -> float:
    """Return an earlier deadline, so that one stalled resource leaves time for the others' next step."""
    now: float = clock.now()
    return now + PRELIMINARY_SHARE * (deadline - now)


def is_unreachable(result: object) -> bool:
    """Whether `result` is a retriable connection error."""
    return isinstance(result, (BrokerConnectionError, NoBrokersError)) and not result.permanent


def _is_retriable(result: object, waited: float, is_change: bool) -> bool:
    """Whether `result` is a retriable error."""
    if isinstance(result, UnknownTopicError):
        return result.retriable and not is_change and waited < UNKNOWN_SECONDS
    if isinstance(result, BrokerError):
        return result.retriable and result.code not in NO_CANDIDATES
    return is_unreachable(result)


def _may_be_applied(result: object) -> bool:
    """Whether a change may have been applied despite this error."""
    return isinstance(result, (BrokerConnectionError, DeadlineError)) or getattr(result, "code", None) == TIMED_OUT


def _needs_metadata_refresh(error: KielError) -> bool:
    return not isinstance(error, BrokerError) or errors.lookup(error.code).reaction == errors.REFRESH_METADATA
