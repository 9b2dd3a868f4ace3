"""Warns of a broker that accepts connections, but closes them at each fetch or produce request.

``health()`` does not list it, because a probe may fail on any entry in a producer's.
"""

from kiel.cluster.refusal_tracker import Streak
from kiel.exc import BrokerConnectionError, RequestTimeoutError
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import WARN_AFTER_SECONDS

log = escaping.logger(__name__)

# A restart closes a connection once. This many disconnects without a response between them have another cause.
WARN_AFTER_DISCONNECTS = 3

DISCONNECTED = (
    "broker %d has closed the connection instead of answering %s requests for %d s; check the broker's log, its "
    "socket.request.max.bytes, and any proxy or firewall. Retrying: %s"
)


class _Disconnects(Streak):
    count = 0
    error: BaseException | None = None
    has_warned = False


class DisconnectTracker:
    """``streaks`` has the consecutive disconnects by API and broker id."""

    def __init__(self) -> None:
        self.streaks: dict[tuple[str, int], _Disconnects] = {}

    def succeeded(self, api: str, broker_id: int) -> None:
        streak = self.streaks.pop((api, broker_id), None)
        if streak is not None and streak.has_warned:
            log.info("broker %d answers %s requests again", broker_id, api)

    def failed(self, api: str, broker_id: int, error: BaseException, sent_at: float) -> None:
        if api not in ("fetch", "produce") or isinstance(error, RequestTimeoutError):
            return
        if not isinstance(error, BrokerConnectionError) or error.stage not in ("read", "write"):
            return
        now = clock.now()
        streak = self.streaks.get((api, broker_id))
        if streak is None or streak.expires_at < now:
            streak = _Disconnects(now)
            self.streaks[api, broker_id] = streak
        if error is streak.error:
            # All requests on a connection fail with the same error.
            return
        streak.count += 1
        streak.error = error
        streak.extend(sent_at, now)
        if streak.count >= WARN_AFTER_DISCONNECTS and streak.seconds >= WARN_AFTER_SECONDS and not streak.has_warned:
            streak.has_warned = True
            log.warning(DISCONNECTED, broker_id, api, streak.seconds, error)
