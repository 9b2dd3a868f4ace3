"""EmbeddedCluster: brokers that speak Kafka's protocol on loopback ports of this process."""
import atexit
import collections
import ctypes
import os
import socket
import struct
import time

import six

from kiel import settings
from kiel.exc import ConfigurationError, KielError, UsageError
from kiel.testing import librdkafka, names

# Above these versions librdkafka can't read the request, or its answers have bytes too many or too few.
SOUND = {"metadata": 8, "join_group": 5, "sync_group": 3, "heartbeat": 3, "leave_group": 2}

# Above these versions librdkafka's answers name the partition's leader; where there is none it crashes.
SAFE_WITHOUT_LEADER = {"produce": 9, "fetch": 11}

_open = set()


class SeenRequest(collections.namedtuple("SeenRequest", "broker_id api_key api timestamp")):
    """A request received by an EmbeddedCluster broker. `api` is the name of `api_key`.

    `timestamp` is in milliseconds on a monotonic clock, so only differences are meaningful.
    """

    __slots__ = ()


class EmbeddedCluster(object):
    """An in-memory mock Kafka cluster on free ports of 127.0.0.1, backed by librdkafka.

    It retains the last 5 MiB of each partition; see :doc:`/testing` for its other limits. It runs in its own thread, so
    clients can share its process. Methods block briefly; call them from one thread at a time.

    Use it as a context manager or call ``close()``. Otherwise it runs until the interpreter exits.

    :param brokers: number of brokers; their ids start at 1
    :param group_rebalance_delay_ms: how long a consumer group's first rebalance waits for more members
    :raises MissingDependencyError: confluent-kafka is not installed
    :raises ConfigurationError: an argument is invalid, such as an unknown broker or partition
    :raises UsageError: a method is called after ``close()`` or in a forked child
    """

    DISCONNECT = names.DISCONNECT

    def __init__(self, brokers=1, group_rebalance_delay_ms=0):
        settings.whole("brokers", brokers, 1, 1000)
        settings.whole("group_rebalance_delay_ms", group_rebalance_delay_ms, 0, 2 ** 31 - 1)
        self._functions = librdkafka.load()
        self._pid = os.getpid()
        self._tracking = False
        self._client = self._new_client()
        self._cluster = self._functions.mock_cluster_new(self._client, brokers)
        if not self._cluster:
            self._functions.destroy(self._client)
            raise KielError("librdkafka could not open %d listening sockets on 127.0.0.1" % brokers)
        _open.add(self)
        #: The broker addresses as one string, "host:port,host:port".
        self.bootstrap = self._functions.mock_cluster_bootstraps(self._cluster).decode("ascii")
        #: The broker addresses as a list of "host:port", ordered by broker id.
        self.brokers = self.bootstrap.split(",")
        self._functions.mock_group_initial_rebalance_delay_ms(self._cluster, group_rebalance_delay_ms)
        self._spoken = _api_versions(self.brokers[0])
        self._limits = dict(self._spoken)
        for api, highest in SOUND.items():
            self.set_api_versions(api, 0, highest)

    def _new_client(self):
        conf = self._functions.conf_new()
        # Its log lines would go to stderr, in the middle of a test's output.
        self._functions.conf_set_log_cb(conf, None)
        reason = ctypes.create_string_buffer(512)
        client = self._functions.new(librdkafka.PRODUCER, conf, reason, len(reason))
        if not client:
            self._functions.conf_destroy(conf)
            raise KielError("cannot start librdkafka: %s" % reason.value.decode("utf-8", "replace"))
        return client

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()

    def __repr__(self):
        return "<EmbeddedCluster %s%s>" % (self.bootstrap, "" if self._cluster else " (closed)")

    def close(self):
        """Stop the brokers and librdkafka's threads, and discard all data. Safe to call twice."""
        client, cluster, self._client, self._cluster = self._client, self._cluster, None, None
        _open.discard(self)
        # A forked child has no thread that could answer; what it inherited goes with it.
        if cluster and self._pid == os.getpid():
            self._functions.mock_cluster_destroy(cluster)
            self._functions.destroy(client)

    # Topics

    def create_topic(self, name, partitions=1, replication=1):
        """Create a topic with this partition count and replication factor. Leaders are chosen at random."""
        settings.whole("partitions", partitions, 1, 10000)
        settings.whole("replication", replication, 1, len(self.brokers))
        self._do("create_topic(%r)" % (name,), "topic_create", _text("name", name), partitions, replication)

    def delete_topic(self, name):
        """Delete a topic and its records. Requires librdkafka 2.15."""
        self._do("delete_topic(%r)" % (name,), "topic_delete", _text("name", name))

    def delete_records(self, topic, partition, before_offset):
        """Advance a partition's log start offset to `before_offset`. Requires librdkafka 2.15."""
        settings.whole("partition", partition, 0, 2 ** 31 - 1)
        settings.whole("before_offset", before_offset, 0, 2 ** 63 - 1)
        self._do(
            "delete_records(%r, %d)" % (topic, partition),
            "partition_delete_records",
            _text("topic", topic),
            partition,
            before_offset,
        )

    def topic_error(self, topic, error):
        """Report `error` for the topic in every Metadata response; 0 clears the error.

        Creates the topic if it does not exist. `error` is a code, a name or an entry of ``kiel.protocol.errors``.
        """
        self._do("topic_error", "topic_set_error", _text("topic", topic), names.error_code(error))

    def set_leader(self, topic, partition, broker_id):
        """Set a partition's leader and increment its leader epoch. None makes the partition leaderless.

        None also limits the cluster to Produce 9 and Fetch 11, because librdkafka crashes on leaderless partitions in
        later versions. A connection that negotiated a later version is closed at its next such request.
        """
        settings.whole("partition", partition, 0, 2 ** 31 - 1)
        broker_id = -1 if broker_id is None else self._broker_id(broker_id)
        if broker_id == -1:
            for api, highest in SAFE_WITHOUT_LEADER.items():
                low, high = self._limits.get(names.api_key(api), (0, 0))
                if high > highest:
                    self.set_api_versions(api, min(low, highest), highest)
        self._do(
            "set_leader(%r, %d)" % (topic, partition),
            "partition_set_leader",
            _text("topic", topic),
            partition,
            broker_id,
        )

    # Brokers

    def broker_down(self, broker_id=None):
        """Close a broker's connections and port, and remove it from metadata. None stops all brokers.

        Leadership does not change; call ``set_leader()`` to move it.
        """
        self._do("broker_down", "broker_set_down", self._broker_id(broker_id))

    def broker_up(self, broker_id=None):
        """Restart a broker on its previous port. None restarts all brokers."""
        self._do("broker_up", "broker_set_up", self._broker_id(broker_id))

    def set_rtt(self, broker_id, ms):
        """Delay each of a broker's responses by `ms` milliseconds. None selects all brokers."""
        settings.whole("ms", ms, 0, 2 ** 31 - 1)
        self._do("set_rtt", "broker_set_rtt", self._broker_id(broker_id), ms)

    def set_coordinator(self, kind, key, broker_id):
        """Make a broker a group or transaction coordinator.

        `kind` is "group" or "transaction". `key` is the group id or transactional id.
        """
        settings.one_of("kind", kind, ("group", "transaction"))
        settings.whole("broker_id", broker_id, 1, len(self.brokers))
        self._do("set_coordinator", "coordinator_set", _text("kind", kind), _text("key", key), broker_id)

    # Answers

    def push_errors(self, api, errors, broker_id=None):
        """Fail the next requests of an API, with one of `errors` per request.

        A failed request has no effect. Metadata requests support only DISCONNECT; see ``topic_error()``.

        :param api: a name ("produce"), an API key or a kiel request class
        :param errors: a list of error names ("NOT_LEADER_OR_FOLLOWER"), codes or entries of ``kiel.protocol.errors``. 0
            responds normally, and ``DISCONNECT`` closes the connection
        :param broker_id: affect only this broker. Its errors are used before cluster-wide ones
        """
        key = names.api_key(api)
        if not isinstance(errors, (list, tuple)):
            raise ConfigurationError("errors must be a list, not %s" % settings.describe(errors))
        codes = [names.error_code(error) for error in errors]
        if broker_id is None:
            self._call("push_request_errors_array", key, len(codes), (ctypes.c_int * len(codes))(*codes))
        else:
            answers = [ctypes.c_int(number) for code in codes for number in (code, 0)]
            broker_id = self._broker_id(broker_id)
            self._do("push_errors", "broker_push_request_error_rtts", broker_id, key, len(codes), *answers)

    def clear_errors(self, api):
        """Discard the API's pending cluster-wide errors. Errors pushed for a single broker remain."""
        self._call("clear_request_errors", names.api_key(api))

    def api_versions(self):
        """Return the advertised API versions as {API key: (lowest, highest)}."""
        self._check_usable()
        return dict(self._limits)

    def set_api_versions(self, api, lowest, highest):
        """Advertise only these versions of an API. None for both removes the API, as on an older broker.

        A request with another version closes its connection, even if that version was negotiated earlier.
        """
        key = names.api_key(api)
        if lowest is None and highest is None:
            self._limits.pop(key, None)
            lowest = highest = -1
        else:
            if key not in self._spoken:
                raise ConfigurationError("EmbeddedCluster does not support the %s API" % names.api_name(key))
            settings.whole("highest", highest, *self._spoken[key])
            settings.whole("lowest", lowest, self._spoken[key][0], highest)
            self._limits[key] = (lowest, highest)
        self._do("set_api_versions(%r)" % (api,), "set_apiversion", key, lowest, highest)

    # Requests

    def track_requests(self):
        """Start recording requests, and discard those recorded earlier."""
        self._call("start_request_tracking")
        self._tracking = True

    def clear_requests(self):
        """Discard the recorded requests and keep recording."""
        self._call("clear_requests")

    def requests(self, api=None):
        """Return the recorded requests in arrival order as :class:`SeenRequest`, optionally for one API."""
        self._check_usable()
        if not self._tracking:
            raise UsageError("requests are not being recorded; call track_requests() first")
        wanted = None if api is None else names.api_key(api)
        count = ctypes.c_size_t()
        found = self._call("get_requests", ctypes.byref(count))
        try:
            seen = [self._seen(found[i]) for i in range(count.value)]
        finally:
            self._functions.mock_request_destroy_array(found, count)
        return [request for request in seen if wanted is None or request.api_key == wanted]

    def _seen(self, request):
        key = self._functions.mock_request_api_key(request)
        return SeenRequest(
            self._functions.mock_request_id(request),
            key,
            names.api_name(key),
            self._functions.mock_request_timestamp(request) / 1000.0,
        )

    # How all of these reach librdkafka

    def _check_usable(self):
        if not self._cluster:
            raise UsageError("this EmbeddedCluster is closed")
        if self._pid != os.getpid():
            raise UsageError("cannot use an EmbeddedCluster in a forked child; create one in this process")

    def _call(self, function, *arguments):
        self._check_usable()
        return getattr(self._functions, "mock_" + function)(self._cluster, *arguments)

    def _do(self, doing, function, *arguments):
        self._functions.check(doing, self._call(function, *arguments))
        # librdkafka's thread empties its wake-up pipe after it has carried out a command: one that comes just
        # then lies there for a second.
        time.sleep(0.001)

    def _broker_id(self, broker_id):
        if broker_id is None:
            return -1
        return settings.whole("broker_id", broker_id, 1, len(self.brokers))


def _text(name, value):
    if not isinstance(value, six.string_types) or not value or "\0" in value:
        raise ConfigurationError("%s must be a non-empty string without NUL characters" % name)
    return value.encode("utf-8") if isinstance(value, six.text_type) else value


def _api_versions(address):
    """What a broker answers to ApiVersions 0: {API key: (lowest, highest)}."""
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)), timeout=10)
    try:
        connection.sendall(struct.pack(">ihhih", 10, 18, 0, 0, -1))
        stream = connection.makefile("rb")
        (size,) = struct.unpack(">i", stream.read(4))
        body = stream.read(size)
        stream.close()
    finally:
        connection.close()
    (count,) = struct.unpack_from(">i", body, 6)
    rows = [struct.unpack_from(">hhh", body, 10 + 6 * i) for i in range(count)]
    return dict((key, (low, high)) for key, low, high in rows)


@atexit.register
def _close_all():
    for cluster in list(_open):
        cluster.close()
