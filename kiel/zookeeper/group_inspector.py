"""Inspects ZooKeeper consumer groups without joining them."""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from kazoo.client import KazooState
from kazoo.exceptions import (
    AuthFailedError,
    ConnectionClosedError,
    ConnectionLoss,
    KazooException,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    OperationTimeoutError,
    SessionClosedRequireSaslError,
    SessionExpiredError,
)
from tornado import gen
lazy from tornado.concurrent import Future

from kiel.exc import ClosedError, ConfigurationError, KielError, ZooKeeperError
from kiel.runtime import clock, futures
from kiel.zookeeper import shares
from kiel.zookeeper.bridge import Bridge
from kiel.zookeeper.group_pause import PAUSED, PAUSING
from kiel.zookeeper.party import read_json
from kiel.zookeeper.secure_defaults import kazoo_options
from kiel.zookeeper.validation import check_hosts, check_interpreter, check_name, invalid_options

SESSION_SECONDS = 10.0

# How often to check for a refused connection while connecting.
POLL_SECONDS = 0.1

_RETRIABLE = ConnectionClosedError, ConnectionLoss, OperationTimeoutError, SessionExpiredError, gen.TimeoutError

_AUTH_FAILED = "ZooKeeper at %s: authentication failed; check auth_data in zk_options"


class Unavailable(ZooKeeperError):
    """ZooKeeper has not responded, for example because it is restarting. A write may have been applied."""


class AccessDenied(ZooKeeperError):
    """ZooKeeper denies a request with these credentials. Other groups may still be readable."""


class GroupState(NamedTuple):
    """``members`` is {name: {topic: [owned partitions]}}. ``confirmed`` are those that have confirmed the pause.

    ``pausing`` is {name: what it is waiting for} for the members that have seen the pause, but not confirmed it yet.
    ``is_locked`` is whether a client holds or wants the PauseLock.
    """

    members: dict[str, dict[str, list[int]]]
    is_paused: bool
    confirmed: frozenset[str]
    pausing: Mapping[str, str] = frozendict()
    is_locked: bool = False

    @property
    def active(self) -> list[str]:
        """The members that may be consuming or committing."""
        return sorted(name for name, owned in self.members.items() if owned or name not in self.confirmed)


def _all(requests: list[Future[Any]]) -> Future[list[Any]]:
    """Raise only the first error: concurrent requests fail for the same reason."""
    return gen.multi(requests, quiet_exceptions=KielError)


def _is_znode_name(group: str) -> bool:
    """A Kafka group name need not be a valid znode name."""
    try:
        check_name("group", group)
    except ConfigurationError:
        return False
    return True


class GroupInspector:
    """A read-only ZooKeeper client that connects on first use.

    :param zk_hosts: as for PartitionAllocator, like `zk_options`
    :param timeout_ms: the timeout for connecting and for each request
    :param max_log_level: kazoo's messages above this level are logged at this level
    """

    def __init__(
        self,
        zk_hosts: str | Sequence[str],
        zk_options: Mapping[str, Any] | None,
        timeout_ms: float,
        max_log_level: int = logging.CRITICAL,
    ) -> None:
        self._hosts, chroot = check_hosts(zk_hosts)
        self._root = chroot + "/kiel/groups"
        self._seconds = timeout_ms / 1000.0
        self._state_change = futures.Bell()
        self._is_connected = False
        self._is_started = False
        self._is_stopped = False
        options = kazoo_options(zk_options)
        try:
            self._bridge = Bridge(self._hosts, SESSION_SECONDS, options, self._state_changed, max_log_level)
        except Exception as error:
            raise invalid_options(error) from None

    def _state_changed(self, state: str, *_: object) -> None:
        self._is_connected = state == KazooState.CONNECTED
        self._state_change.ring()

    @futures.public_coroutine
    def groups(self) -> Any:
        """Return the sorted group names."""
        names = yield self._children(self._root)
        return sorted(names)

    def member_names(self, group: str) -> Future[list[str]]:
        if not _is_znode_name(group):
            return futures.resolved([])
        return self._children("%s/%s/members" % (self._root, group))

    @futures.public_coroutine
    def is_paused(self, group: str) -> Any:
        return (yield self._stat(group, PAUSED)) is not None

    @futures.public_coroutine
    def state(self, group: str) -> Any:
        """Return the GroupState. The owners are read last, because a member claims nothing after its confirmation."""
        pause, names = yield _all([self._stat(group, PAUSED), self.member_names(group)])
        confirmed = []
        pausing = {}
        if pause is not None:
            texts = yield _all([self._text("%s/%s/members/%s" % (self._root, group, name)) for name in names])
            for name, text in zip(names, texts):
                fields = read_json(text.encode())
                if fields.get(PAUSED) == pause.czxid:
                    confirmed.append(name)
                elif PAUSING in fields:
                    pausing[name] = str(fields[PAUSING])
        members = yield self._owned_by(group, names)
        is_locked = pause is not None and pause.numChildren > 0
        return GroupState(members, pause is not None, frozenset(confirmed), pausing, is_locked)

    @gen.coroutine
    def _owned_by(self, group: str, names: list[str]) -> Any:
        """Return {member name: {topic: [owned partitions]}}."""
        if not names:
            return {}
        root = "%s/%s" % (self._root, group)
        topics = yield self._children(root + "/owners")
        found: dict[str, dict[str, list[int]]] = {name: {} for name in names}
        for topic in sorted(topics):
            numbers = yield self._children("%s/owners/%s" % (root, topic))
            owners = yield _all([self._text("%s/owners/%s/%s" % (root, topic, number)) for number in numbers])
            for owner, number in sorted(zip(owners, map(int, numbers))):
                if owner in found:
                    found[owner].setdefault(topic, []).append(number)
        return found

    @futures.public_coroutine
    def subscribed_partitions(self, group: str) -> Any:
        """Return the set of (topic, partition) in the group's partition list that a member may subscribe to."""
        root = "%s/%s" % (self._root, group)
        names = yield self.member_names(group)
        members = yield _all([self._text("%s/members/%s" % (root, name)) for name in names])
        listed = yield self._text(root + "/partitions")
        try:
            tps = {shares.split(each) for each in json.loads(listed or "[]")}
            subscriptions = [json.loads(each).get("topics") for each in members if each]
            topics = {topic for each in subscriptions for topic in each or ()}
        except (AttributeError, TypeError, ValueError) as error:
            text = "ZooKeeper at %s: the partition list or a member's znode under %s is malformed (%s); remove it"
            raise ZooKeeperError(text % (self._hosts, root, error))
        # None means all topics. A member that has exceeded max_poll_interval_ms lists none, so any may be its own.
        if None in subscriptions or [] in subscriptions:
            return tps
        return {(topic, number) for topic, number in tps if topic in topics}

    @gen.coroutine
    def _stat(self, group: str, *names: str) -> Any:
        """Return the stat of a group's znode or of one below it, or None if it does not exist."""
        if not _is_znode_name(group):
            return None
        return (yield self._request("exists", "/".join([self._root, group, *names])))

    @gen.coroutine
    def _text(self, path: str) -> Any:
        """Return a znode's data, or "" if it does not exist."""
        try:
            data, _ = yield self._request("get", path)
        except NoNodeError:
            return ""
        return (data or b"").decode("utf-8", "replace")

    @gen.coroutine
    def _children(self, path: str) -> Any:
        try:
            names = yield self._request("get_children", path)
        except NoNodeError:
            names = []
        return names

    @gen.coroutine
    def _request(self, method: str, path: str, *arguments: Any, **options: Any) -> Any:
        self._check_running()
        if not self._is_connected:
            yield self._connect()
        try:
            result = yield futures.within(self._seconds, self._bridge.call(method, path, *arguments, **options))
        except NoNodeError, NodeExistsError, NotEmptyError:
            raise
        except (KazooException, gen.TimeoutError) as error:
            # A server with enforce.auth.enabled sends the second error.
            if isinstance(error, (NoAuthError, SessionClosedRequireSaslError)):
                text = "ZooKeeper at %s: access to %s is denied; check auth_data in zk_options"
                raise AccessDenied(text % (self._hosts, path))
            if isinstance(error, AuthFailedError):
                raise ZooKeeperError(_AUTH_FAILED % self._hosts)
            kind = Unavailable if isinstance(error, _RETRIABLE) else ZooKeeperError
            verb = method if method in ("create", "delete", "set") else "read"
            raise kind("ZooKeeper at %s: could not %s %s: %r" % (self._hosts, verb, path, error))
        return result

    @gen.coroutine
    def _connect(self) -> Any:
        if not self._is_started:
            check_interpreter()
            self._is_started = True
            self._bridge.start()
        deadline = clock.now() + self._seconds
        while not self._is_connected:
            reason = None
            if self._bridge.is_nobody_there:
                reason = "connection refused; check zk_hosts and that ZooKeeper is running"
            elif self._bridge.was_refused:
                raise ZooKeeperError(_AUTH_FAILED % self._hosts)
            elif clock.now() >= deadline:
                reason = "no response within %d ms%s" % (1000 * self._seconds, self._bridge.connection_error_suffix)
            if reason is not None:
                raise Unavailable("ZooKeeper at %s: %s" % (self._hosts, reason))
            yield self._state_change.wait(POLL_SECONDS)
            self._check_running()

    def _check_running(self) -> None:
        if self._is_stopped:
            raise ClosedError("cannot query ZooKeeper at %s: the client is closed" % self._hosts)

    def abandon(self) -> None:
        """Close the session without waiting, which also works after the event loop has stopped."""
        if self._is_started:
            self._bridge.stop()

    def stop(self) -> Future[None]:
        """Close the session, and return a Future that resolves when it is closed."""
        self._is_stopped = True
        self._state_change.ring()
        return self._bridge.stop() if self._is_started else futures.resolved(None)
