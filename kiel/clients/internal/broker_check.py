"""The part of a health check that asks whether a connected client still reaches a broker."""

lazy from tornado.concurrent import Future

from kiel.clients.internal import internal_api
from kiel.exc import AuthenticationError
from kiel.metrics.latency_histograms import REQUEST
from kiel.runtime import clock
lazy from kiel.clients.client import Client

# Probes make an idle client contact a broker at this interval. It is not ready if no response arrives in the timeout.
BROKER_CHECK_SECONDS = 5.0
BROKER_TIMEOUT_SECONDS = 10.0

AUTHENTICATION_FAILED = "authentication with the brokers failed; check the credentials"


def outage_reason(client: Client) -> str:
    """Return why no broker responds. Probes may be public, so this includes no address or user name."""
    failure = client.cluster.failure
    # A retriable failure, such as an expired token, is the cause of a NoBrokersError.
    if isinstance(failure, AuthenticationError) or isinstance(getattr(failure, "cause", None), AuthenticationError):
        return AUTHENTICATION_FAILED
    return "no broker is reachable"


class BrokerCheck:
    """Detects an outage that an idle client would not notice. It never waits: a later probe gets the result."""

    def __init__(self) -> None:
        self._responses = 0
        self._checked_at = float("-inf")
        self._refreshing: Future[None] | None = None

    def is_reachable(self, client: Client) -> bool:
        """Return whether a broker responds, and refresh metadata unless other traffic shows that."""
        cluster = client.cluster
        now = clock.now()
        responses = internal_api.durations(client).successes(REQUEST)
        if responses != self._responses:
            self._responses = responses
            self._checked_at = now
        if self._refreshing is not None and not self._refreshing.done():
            # A consumer's request may be queued behind a long poll.
            if now - self._checked_at > BROKER_TIMEOUT_SECONDS + getattr(client, "max_wait_time", 0) / 1000.0:
                return False
        elif (
            cluster.is_out_of_reach
            or now - self._checked_at >= BROKER_CHECK_SECONDS
            or not any(map(cluster.connected, cluster.brokers))
        ):
            self._refreshing = cluster.heal()
            self._checked_at = now
        return not cluster.is_out_of_reach
