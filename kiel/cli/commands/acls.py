"""``kiel acls``: list, add and remove ACLs."""

from __future__ import annotations

import argparse
from typing import Any, Dict, Iterable, List

from kiel import Acl, Admin
from kiel.cli.commands import output, running
from kiel.clients.admin.access import OPERATIONS, PATTERNS, PERMISSIONS, RESOURCES
from kiel.exc import ConfigurationError

# (option, Acl field) for each option that a new ACL requires.
REQUIRED = (("who", "principal"), ("operation", "operation"), ("resource", "resource"))


def add_to(commands: Any) -> None:
    action = running.actions(commands, "acls", "list, add and remove ACLs")
    removed = action("remove", _remove, "remove all ACLs that match the filter")
    for parser in (
        action("list", _list, "list ACLs that match the filter (default: all)"),
        action("add", _add, "add an ACL that allows or denies an operation"),
        removed,
    ):
        _add_filter(parser)
    running.add_yes(removed)


def _add_filter(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--who", metavar="TYPE:NAME", help='principal, such as "User:ann"')
    parser.add_argument("--operation", choices=sorted(OPERATIONS), metavar="OPERATION", help=_one_of(OPERATIONS))
    parser.add_argument("--resource", choices=sorted(RESOURCES), metavar="TYPE", help=_one_of(RESOURCES))
    parser.add_argument("--name", metavar="NAME", help='resource name, or "*" for all')
    parser.add_argument(
        "--pattern",
        choices=sorted(PATTERNS),
        help="resource pattern type; match selects every ACL that applies to --name",
    )
    parser.add_argument("--host", metavar="ADDRESS", help="client IP address (default: any)")
    parser.add_argument("--permission", choices=sorted(PERMISSIONS), help="permission type (default for add: allow)")


def _one_of(names: Iterable[str]) -> str:
    return "one of %s" % ", ".join(sorted(names))


def _named(chosen: Any) -> Dict[str, Any]:
    names = ("operation", "resource", "name", "pattern", "host", "permission")
    return dict({name: getattr(chosen, name) for name in names}, principal=chosen.who)


def _show(chosen: Any, acls: List[Acl]) -> None:
    running.present(chosen, acls, [name.upper() for name in Acl._fields], acls)


async def _list(chosen: Any, admin: Admin) -> None:
    _show(chosen, await admin.list_acls(**_named(chosen)))


async def _add(chosen: Any, admin: Admin) -> None:
    given = {name: value for name, value in _named(chosen).items() if value is not None}
    missing = [option for option, name in REQUIRED if name not in given]
    if "name" not in given and given.get("resource") != "cluster":
        missing.append("name")
    if missing:
        raise ConfigurationError("cannot add the ACL; missing options: --%s" % ", --".join(missing))
    acl = Acl(**given)
    await admin.create_acls(acl)
    _show(chosen, [acl])


async def _remove(chosen: Any, admin: Admin) -> None:
    named = _named(chosen)
    if not any(named.values()):
        raise ConfigurationError("refusing to remove all ACLs; pass a filter such as --who or --name")
    found = await admin.list_acls(**named)
    if found:
        if not chosen.json:
            _show(chosen, found)
        running.confirm(chosen, "Remove %d matching ACL(s)?" % len(found))
        found = await admin.delete_acls(**named)
    if chosen.json:
        _show(chosen, found)
    elif not found:
        output.show("no ACLs match the filter")
