"""The doctor's check that ZooKeeper accepts a session and lets it read kiel's consumer groups."""

from typing import Any

from tornado import gen

from kiel.cli import error_rewriting
from kiel.exc import ZooKeeperError
from kiel.zookeeper.group_inspector import AccessDenied, GroupInspector
from kiel.zookeeper.validation import each_server

UNREACHABLE = (
    "Check that the host name resolves, that this is ZooKeeper's clientPort (usually 2181) and no firewall blocks it, "
    "and that the ensemble has a quorum."
)
DENIED = "ZooKeeper accepts a wrong digest password when a client connects, and then denies access to protected znodes."


@gen.coroutine
def check(zk_hosts: str, zk_options: dict[str, Any] | None, timeout_ms: float) -> Any:
    """Return a finding for each server, because a client that connects to one does not notice that another is down.

    A finding has "address" and "ok", and either the "readable" and "denied" groups, or "problem" and "advice".
    """
    findings = yield [_check_server(address, zk_options, timeout_ms) for address in each_server(zk_hosts)]
    return findings


@gen.coroutine
def _check_server(address: str, zk_options: dict[str, Any] | None, timeout_ms: float) -> Any:
    inspector = GroupInspector(address, zk_options, timeout_ms)
    finding = {"address": address, "ok": True}
    try:
        finding.update((yield _read_groups(inspector)))
    except ZooKeeperError as error:
        advice = DENIED if isinstance(error, AccessDenied) else UNREACHABLE
        finding.update(ok=False, problem=error_rewriting.with_flags(str(error)), advice=advice)
    yield inspector.stop()
    return finding


@gen.coroutine
def _read_groups(inspector: GroupInspector) -> Any:
    """Groups may belong to other users, so raise AccessDenied only if the credentials fit none of them."""
    readable: list[str] = []
    denied: dict[str, AccessDenied] = {}
    for group in (yield inspector.groups()):
        try:
            yield inspector.member_names(group)
            readable.append(group)
        except AccessDenied as error:
            denied[group] = error
    if denied and not readable:
        raise denied[min(denied)]
    return {"readable": readable, "denied": sorted(denied)}
