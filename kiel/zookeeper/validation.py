"""Validates ZooKeeper addresses, options, znode names and partitions, and checks that kazoo can run."""

import numbers
import re
import reprlib
import threading
from typing import Any

from kazoo.hosts import collect_hosts

from kiel import settings
from kiel.exc import ConfigurationError, UsageError
from kiel.runtime import escaping
from kiel.runtime.log_once import warn_of_mistake
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

MISPLACED_CHROOT = (
    'zk_hosts has a comma in its chroot. Everything after the first "/" is the chroot, so kiel uses no server listed '
    "there, and members that list the servers in another order form a separate group. Write the chroot once, as in "
    '"a:2181,b:2181/kafka". That moves the group to other znodes, so stop all of its members before you change it'
)


def check_interpreter() -> None:
    """Raise UsageError if kazoo cannot start its threads. Other threads would keep the interpreter from ending."""
    try:
        threading.Thread(name="kiel-zookeeper", daemon=True)
    except RuntimeError:
        raise UsageError(
            "cannot use ZooKeeper in this subinterpreter, because it does not allow the daemon threads that kazoo "
            "needs; use the main interpreter or a separate process, or consume with a ManagedConsumer"
        ) from None


def has_misplaced_chroot(hosts: str) -> bool:
    """Whether further servers seem to follow the chroot, as in "a:2181/kafka,b:2181/kafka"."""
    return "," in hosts.partition("/")[2]


def check_hosts(given: Any) -> tuple[str, str]:
    """Return ("host:port,host:port", chroot or ""). kiel handles the chroot because kazoo would not create it."""
    try:
        hosts = ",".join(given) if isinstance(given, (list, tuple)) else given
        found, _ = collect_hosts(settings.text("zk_hosts", hosts))
        if isinstance(given, (list, tuple)) and any("/" in host for host in given[:-1]):
            raise ValueError("only the last one may have a chroot")
    except TypeError, ValueError:
        found = None
    if found is None:
        # Raised outside the except block: the original error quotes the value, which may be a misplaced secret.
        raise ConfigurationError(
            'zk_hosts must be "host:port,host:port" or a list of "host:port"; only the last address may have a chroot'
        )
    if not found or not all(host for host, _ in found):
        raise ConfigurationError('zk_hosts contains an empty host name; use "host:port,host:port"')
    if has_misplaced_chroot(hosts):
        warn_of_mistake(log, MISPLACED_CHROOT)
    hosts, slash, chroot = hosts.partition("/")
    return hosts, slash + chroot.strip("/") if chroot.strip("/") else ""


def each_server(zk_hosts: str) -> list[str]:
    """Return a separate `zk_hosts` for each server, with the same chroot."""
    hosts, chroot = check_hosts(zk_hosts)
    return [host.strip() + chroot for host in hosts.split(",")]


def invalid_options(error: Exception) -> ConfigurationError:
    """Return the error for zk_options that kazoo rejects. It quotes no values, which include passwords."""
    unknown = re.search(r"unexpected keyword argument[^']*('\w+')", str(error))
    reason = "unknown argument " + unknown.group(1) if unknown else type(error).__name__
    return ConfigurationError("zk_options must be a dict of valid KazooClient arguments (%s)" % reason)


def check_name(what: str, name: str) -> str:
    """Return `name`, or raise ConfigurationError if it is not a valid znode name."""
    if not settings.text(what, name) or "/" in name or name in (".", "..") or min(name) < " ":
        raise ConfigurationError(
            '%s must be a valid ZooKeeper node name: not empty, "." or "..", and without "/" or control characters'
            % what
        )
    return name


def check_pairs(given: Any) -> list[TP]:
    """Return the (topic, partition) pairs as a list, or raise ConfigurationError."""
    if hasattr(given, "__iter__"):
        tps = list(given)
        if all(isinstance(tp, tuple) and len(tp) == 2 and isinstance(tp[1], numbers.Number) for tp in tps):
            return tps
    raise ConfigurationError(
        'places must be (topic, partition) pairs, such as [("orders", 0)], not %s' % reprlib.repr(given)
    )
