"""Finds out why a consumer group does not catch up. The brokers know only its offsets, so this asks its consumers."""

import concurrent.futures
import gc
from typing import Any

lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.clients.internal import internal_api

# How long to wait for the event loop of a consumer in another thread
OTHER_THREAD_SECONDS = 2.0


def describe(group: str) -> list[str]:
    """Return a sentence for each error that the group's consumers in this process are retrying."""
    sentences = []
    for consumer in _consumers(group):
        health = _health(consumer)
        for topic, failure in health.get("retrying", {}).items():
            sentences.append("Its consumer is retrying topic %s after %s" % (topic, failure["error"]))
        for topic, holds in health.get("held", {}).items():
            errors = [hold["error"] for hold in holds.values() if hold["error"] is not None]
            if errors and topic not in health.get("retrying", {}):
                sentences.append("Its consumer is holding topic %s after %s" % (topic, errors[0]))
    return sentences


def _consumers(group: str) -> list[BaseConsumer[Any, Any]]:
    """Search the heap, which happens only after a timeout, so that production code needs no registry for tests."""
    # isinstance() would read __class__, which evaluates the application's lazy proxies.
    consumers = [each for each in gc.get_objects() if BaseConsumer in type(each).__mro__]
    members = [each for each in consumers if getattr(each, "group_name", None) == group]
    return [each for each in members if internal_api.is_connected(each) and not each.closing]


def _health(consumer: BaseConsumer[Any, Any]) -> dict[str, Any]:
    """Call ``health()`` on the consumer's event loop. Return {} if that has stopped or is blocked."""
    if internal_api.is_stranded(consumer):
        return {}
    home = internal_api.other_running_loop(consumer)
    if home is None:
        return consumer.health()
    health: concurrent.futures.Future[dict[str, Any]] = concurrent.futures.Future()
    home.loop.add_callback(lambda: health.set_result(consumer.health()))
    try:
        return health.result(OTHER_THREAD_SECONDS)
    except TimeoutError:
        return {}
