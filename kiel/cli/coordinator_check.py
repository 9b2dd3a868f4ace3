"""The doctor's check that the cluster has a group coordinator, without which no consumer group works."""

import contextlib

from tornado import gen

from kiel import clock
from kiel.cli import error_rewriting
from kiel.connection import attempts
from kiel.exc import AuthorizationError, BrokerError, KielError, text_of
from kiel.protocol import errors
from kiel.protocol.coordinator import GroupCoordinatorRequest

if False:  # Python 2.7 has no typing module.
    from typing import Any, Tuple  # noqa: F401

    from kiel.connection import Settings  # noqa: F401

# Looking up a group's coordinator does not create the group.
GROUP = "kiel-doctor"
RETRY_SECONDS = 0.25

UNAVAILABLE = (
    "Kafka cannot create the topic __consumer_offsets while offsets.topic.replication.factor (default: 3) exceeds the "
    "number of running brokers (%d). On a single broker, set it to 1 (in Docker, "
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1). If the topic exists, check that its partitions have leaders: "
    "kiel topics describe __consumer_offsets"
)
DENIED = "To check the coordinator, allow Describe on the group %s." % GROUP


@gen.coroutine
def check(address, settings, broker_count):
    # type: (Tuple[str, int], Settings, int) -> Any
    """Ask a usable broker. Return {"ok", "broker": the coordinator's id}, or {"ok", "problem", "advice"}.

    "ok" is None if an ACL prevents the check, which says nothing about the application's own groups.
    """
    try:
        broker_id = yield _find_coordinator(address, settings)
    except KielError as error:
        problem = error_rewriting.with_flags(text_of(error))
        finding = {"ok": False, "problem": problem, "advice": "Check the broker log."}
        if isinstance(error, AuthorizationError):
            finding.update(ok=None, advice=DENIED)
        elif isinstance(error, BrokerError) and error.name == "COORDINATOR_NOT_AVAILABLE":
            finding.update(advice=UNAVAILABLE % broker_count)
        raise gen.Return(finding)
    raise gen.Return({"ok": True, "broker": broker_id})


@gen.coroutine
def _find_coordinator(address, settings):
    # type: (Tuple[str, int], Settings) -> Any
    """Retry for one request timeout, because a cluster's first lookup only starts to create __consumer_offsets."""
    host, port = address
    connection = yield attempts.connect(host, port, settings, set())
    deadline = clock.now() + settings.request_timeout
    with contextlib.closing(connection):
        while True:
            is_last_attempt = clock.now() >= deadline
            response = yield connection.send(GroupCoordinatorRequest(coordinator_keys=[GROUP]))
            found = response.coordinator(GROUP)
            if not found.error_code:
                raise gen.Return(found.node_id)
            if is_last_attempt or not errors.lookup(found.error_code).retriable:
                raise errors.exception(found.error_code, text=found.error_message)
            yield gen.sleep(RETRY_SECONDS)
