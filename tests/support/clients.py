"""Creates connected consumers with short timeouts.

`cluster` is an EmbeddedCluster, a KafkaServers or a ScriptedCluster.
"""

from tornado import gen

from kiel import GroupedConsumer, ManagedConsumer, SingleConsumer
from tests.support.kafka import KafkaServers
from tests.support.old_kafka import OldKafka
from tests.support.scripted import ScriptedCluster
from tests.support.zookeeper import LONG_SESSION_MS

# These timeouts are short enough for tests, and long enough for a busy machine.
SHORT_TIMEOUTS = dict(
    max_wait_time=200,
    request_timeout_ms=5000,
    connect_timeout_ms=5000,
    api_timeout_ms=5000,
    reconnect_backoff_ms=20,
    reconnect_backoff_max_ms=100,
    retry_backoff_ms=20,
    retry_backoff_max_ms=100,
)

# A real broker on a busy machine can take seconds to answer its first requests.
REAL_BROKER_TIMEOUTS = dict(SHORT_TIMEOUTS, request_timeout_ms=30000, connect_timeout_ms=30000, api_timeout_ms=30000)

# A real broker must not remove a member because the machine stalled, or because the test blocked its event loop.
REAL_SESSION_MS = 30000

# Scripted brokers respond immediately or not at all.
SCRIPTED = dict(
    max_wait_time=100,
    request_timeout_ms=2000,
    connect_timeout_ms=1000,
    api_timeout_ms=1000,
    reconnect_backoff_ms=20,
    reconnect_backoff_max_ms=50,
    retry_backoff_ms=50,
    retry_backoff_max_ms=100,
)

GROUP = "g"

# Defaults for every ManagedConsumer; the fixture both_group_protocols sets them.
GROUP_OPTIONS = {}

# Tests that wait for commits need not wait for the default interval.
COMMIT_INTERVAL_MS = 100

# The backoff before a JoinGroup request is retried, in milliseconds.
REBALANCE_BACKOFF_MS = 200


def addresses_of(cluster):
    names = ("addresses", "address", "bootstrap")
    return next(getattr(cluster, name) for name in names if hasattr(cluster, name))


@gen.coroutine
def connected(consumer):
    yield consumer.connect()
    return consumer


def consumer_of(cluster, **options):
    """Return a Future of a connected SingleConsumer."""
    return connected(SingleConsumer(addresses_of(cluster), **dict(_timeouts(cluster), **options)))


def member_of(cluster, group=GROUP, topics=("t",), **options):
    """Return a Future of a connected ManagedConsumer."""
    defaults = dict(
        heartbeat_interval_ms=200, session_timeout_ms=6000, rebalance_backoff_ms=REBALANCE_BACKOFF_MS, **GROUP_OPTIONS
    )
    if isinstance(cluster, ScriptedCluster):
        defaults.update(SCRIPTED, session_timeout_ms=3000)
    else:
        defaults.update(_timeouts(cluster), max_wait_time=300)
    if _is_real(cluster):
        defaults.update(session_timeout_ms=REAL_SESSION_MS)
    return connected(ManagedConsumer(addresses_of(cluster), group, topics, **_member_settings(defaults, options)))


def grouped_consumer_of(cluster, zookeeper, group, topics=("t",), **options):
    """Return a GroupedConsumer that is not connected yet."""
    # ZooKeeper runs in real time, so these timeouts must outlast a stalled machine.
    defaults = dict(SCRIPTED, connect_timeout_ms=10000, api_timeout_ms=20000)
    if not isinstance(cluster, ScriptedCluster):
        defaults = dict(max_wait_time=300)
    defaults.update(zk_session_timeout_ms=LONG_SESSION_MS)
    return GroupedConsumer(
        addresses_of(cluster), group, zookeeper.address, topics=topics, **_member_settings(defaults, options)
    )


def grouped_member_of(*arguments, **options):
    """Return a Future of a connected GroupedConsumer."""
    return connected(grouped_consumer_of(*arguments, **options))


def _is_real(cluster):
    return isinstance(cluster, (KafkaServers, OldKafka))


def _timeouts(cluster):
    return REAL_BROKER_TIMEOUTS if _is_real(cluster) else SHORT_TIMEOUTS


def _member_settings(defaults, options):
    defaults = dict(defaults, auto_offset_reset="earliest", auto_commit_interval_ms=COMMIT_INTERVAL_MS)
    return dict(defaults, **options)
