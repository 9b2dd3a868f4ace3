"""Reports the time for which brokers throttle a client that exceeds a quota.

After five seconds of quota throttling, kiel warns once. A consumer also sets ``health()["throttled_ms"]``, which fails
no probe. A producer with ``required_acks=0`` gets no responses, so it cannot report throttling.
"""

from typing import Any

from kiel.connection.pending_requests import MAX_THROTTLE_SECONDS
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import WARN_AFTER_SECONDS

log = escaping.logger(__name__)

# Throttling has ended after a pause of this length. Kafka measures a client's rate over 11 s by default.
ENDED_SECONDS = 15.0

# {api: the quotas that can throttle it}
_QUOTAS = {
    "produce": "producer_byte_rate or request_percentage",
    "fetch": "consumer_byte_rate or request_percentage",
    "share_fetch": "consumer_byte_rate or request_percentage",
    "create_topics": "controller_mutation_rate or request_percentage",
    "create_partitions": "controller_mutation_rate or request_percentage",
    "delete_topics": "controller_mutation_rate or request_percentage",
}


class _Streak:
    """One broker's throttle time since its last pause of ENDED_SECONDS."""

    def __init__(self, now: float) -> None:
        self.seconds = 0.0
        self.ends_at = now


class ThrottleTracker:
    """``seconds`` is the client's total throttle time, summed over brokers."""

    def __init__(self, client_id: str) -> None:
        self.seconds = 0.0
        self._client_id = client_id
        self._streaks: dict[int, _Streak] = {}

    def observe(self, broker_id: int, api: str, throttle_ms: int) -> None:
        """Apply a response's positive ``throttle_time_ms``."""
        was_reported = bool(self.health())
        now = clock.now()
        streak = self._streaks.setdefault(broker_id, _Streak(now))
        # The throttle times of concurrent requests overlap.
        remaining = max(0.0, streak.ends_at - now)
        added = max(0.0, min(throttle_ms / 1000.0, MAX_THROTTLE_SECONDS) - remaining)
        streak.ends_at = now + remaining + added
        streak.seconds += added
        self.seconds += added
        if streak.seconds >= WARN_AFTER_SECONDS and not was_reported:
            log.warning(
                "broker %d is throttling client %s, which delays its %s requests by %d s so far; raise its %s quota, "
                "or reduce its traffic",
                broker_id,
                self._client_id,
                api,
                streak.seconds,
                _QUOTAS.get(api, "request_percentage"),
            )

    def health(self) -> dict[str, Any]:
        """Return the entries for the client's ``health()``."""
        now = clock.now()
        throttled = {}
        for broker_id, streak in list(self._streaks.items()):
            if now >= streak.ends_at + ENDED_SECONDS:
                del self._streaks[broker_id]
            elif streak.seconds >= WARN_AFTER_SECONDS:
                throttled[broker_id] = int(round(1000 * streak.seconds))
        return {"throttled_ms": throttled} if throttled else {}
