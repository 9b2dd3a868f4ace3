"""``kiel quotas``: list, set and unset client quotas."""

import argparse
from collections.abc import Mapping

from kiel import Admin, settings
from kiel.cli.commands import changes, command_runner, output
from kiel.clients.admin import DEFAULT_ENTITY, QuotaEntity
from kiel.exc import ConfigurationError

QUOTAS = (
    "producer_byte_rate, consumer_byte_rate, request_percentage, controller_mutation_rate, "
    "or connection_creation_rate for --ip"
)

# In the order of QuotaEntity's fields.
ENTITY_FLAGS = "--user", "--client-id", "--ip"


def add_to(commands: command_runner.Subparsers) -> None:
    action = command_runner.actions(commands, "quotas", "list, set and unset client quotas")
    listed = action("list", _list, "list quotas (default: all)")
    changed = action("set", _set, "set quotas for a user, a client id, both, or an IP address")
    removed = action("unset", _unset, "remove quotas")
    for parser in (listed, changed, removed):
        for flag, text in zip(ENTITY_FLAGS, ("user name", "client id", "IP address")):
            parser.add_argument(flag, help="%s, or '%s' for the default quota" % (text, DEFAULT_ENTITY))
    changed.add_argument("quotas", metavar="QUOTA=VALUE", nargs="+", help=QUOTAS)
    removed.add_argument("quotas", metavar="QUOTA", nargs="+", help=QUOTAS)


def _entity(args: argparse.Namespace) -> QuotaEntity:
    if (args.ip is None) == (args.user is None and args.client_id is None):
        raise ConfigurationError("a quota requires --user, --client-id or both, or else --ip")
    return QuotaEntity(args.user, args.client_id, args.ip)


async def _list(args: argparse.Namespace, admin: Admin) -> None:
    found = await admin.describe_quotas(args.user, args.client_id, args.ip)
    rows = [
        (*entity, name, _number(value)) for entity, quotas in found.items() for name, value in sorted(quotas.items())
    ]
    document = [dict(entity._asdict(), quotas=quotas) for entity, quotas in found.items()]
    command_runner.present(args, document, ("USER", "CLIENT ID", "IP", "QUOTA", "VALUE"), rows)


async def _set(args: argparse.Namespace, admin: Admin) -> None:
    message = "a quota must be NAME=NUMBER, such as producer_byte_rate=1048576"
    try:
        quotas = {name: settings.number(name, float(text)) for name, text in command_runner.pairs(args.quotas, message)}
    except ValueError:
        raise ConfigurationError(message) from None
    entity = _entity(args)
    found = await changes.current(admin, "the quotas", admin.describe_quotas(*entity))
    with changes.reported(lambda: None if found is None else _report(entity, found.get(entity, {}), quotas)):
        await admin.alter_quotas({entity: quotas})
    command_runner.done(args, "set", list(quotas))


async def _unset(args: argparse.Namespace, admin: Admin) -> None:
    if any("=" in name for name in args.quotas):
        raise ConfigurationError("unset requires quota names without values")
    entity = _entity(args)
    current = (await admin.describe_quotas(*entity)).get(entity, {})
    with changes.reported(lambda: _report(entity, current, {name: None for name in args.quotas if name in current})):
        await admin.alter_quotas({entity: dict.fromkeys(args.quotas)})
    command_runner.done(args, "unset", args.quotas)
    for name in sorted(set(args.quotas).difference(current)):
        output.warn("quota %s was not set for this entity; see `kiel quotas list`" % name)


def _number(value: float) -> int | float:
    return int(value) if float(value).is_integer() else value


def _report(entity: QuotaEntity, before: Mapping[str, float], after: Mapping[str, float | None]) -> None:
    """Show each quota before and after, and the commands that restore them."""
    for name, value in after.items():
        changes.show(name, *["(not set)" if each is None else _number(each) for each in (before.get(name), value)])
    options = ["%s=%s" % (flag, name) for flag, name in zip(ENTITY_FLAGS, entity) if name is not None]
    restored = ["%s=%s" % (name, _number(before[name])) for name in after if name in before]
    for action, words in ("set", restored), ("unset", [name for name in after if name not in before]):
        if words:
            changes.show_undo("quotas " + action, words, options)
