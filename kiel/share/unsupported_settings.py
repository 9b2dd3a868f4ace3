"""Explains the settings of consumer groups that share groups do not have."""

from collections.abc import Iterable

from kiel import settings
from kiel.clients.client import Client
from kiel.clients.managed import ManagedConsumer
from kiel.exc import UnknownSettingError

MAX_RECORDS = 1000000

_GROUP_CONFIG = 'it is a config of the group: admin.alter_configs("group", {GROUP: {"%s": %s}})'
_AUTOMATIC = "acknowledgements are sent automatically, and commit() waits for them"
_IN_PLACE = "retries run under a renewed lock; use max_attempts and backoff_ms"
_NO_TRANSACTIONS = "acknowledgements cannot join a transaction; use ManagedConsumer.process()"

_SETTINGS = {
    "auto_offset_reset": _GROUP_CONFIG % ("share.auto.offset.reset", '"earliest"'),
    "out_of_range_reset": "a share group always resumes at the oldest retained record, so remove it",
    "isolation_level": _GROUP_CONFIG % ("share.isolation.level", '"read_committed"'),
    "session_timeout_ms": _GROUP_CONFIG % ("share.session.timeout.ms", 45000),
    "heartbeat_interval_ms": _GROUP_CONFIG % ("share.heartbeat.interval.ms", 5000),
    "autocommit": _AUTOMATIC,
    "auto_commit_interval_ms": _AUTOMATIC,
    "fetch_interval_ms": "it fetches only on demand, so pause between consume() calls instead",
    "prefetch_bytes": "nothing is prefetched; use max_records and max_bytes",
}

UNSUPPORTED_OPTIONS = {
    "ordering": "records have no order; use ManagedConsumer.process()",
    "retry_later_ms": _IN_PLACE,
    "retry_topic": _IN_PLACE,
    "transactional_id": _NO_TRANSACTIONS,
    "serializer": _NO_TRANSACTIONS,
    "key_serializer": _NO_TRANSACTIONS,
}


def refuse_consumer_group_settings(names: Iterable[str]) -> None:
    for name in sorted((settings.names(ManagedConsumer) - settings.names(Client)).intersection(names)):
        advice = _SETTINGS.get(name, "it belongs to consumer groups, so remove it or use ManagedConsumer")
        raise UnknownSettingError("ShareConsumer has no setting %s; %s" % (name, advice))
