"""``kiel users``: manage SCRAM credentials."""

import argparse
import getpass
import os
import sys

from kiel import Admin
from kiel.cli.commands import changes, command_runner
from kiel.clients.admin.acls_and_users import MECHANISMS
from kiel.exc import ConfigurationError

# The environment variable that holds a user's new password.
NEW_PASSWORD = "KIEL_NEW_PASSWORD"

UNRECOVERABLE = "Kafka does not reveal the old password"


def add_to(commands: command_runner.Subparsers) -> None:
    action = command_runner.actions(commands, "users", "manage SCRAM credentials")
    action("list", _list, "list users and their SCRAM mechanisms")
    set_parser = action("set-password", _set_password, "set a user's password from a prompt or $" + NEW_PASSWORD)
    delete_parser = action("delete-password", _delete_password, "delete a user's SCRAM credentials")
    for each in (set_parser, delete_parser):
        each.add_argument("user", metavar="USER")
        each.add_argument(
            "--mechanism",
            type=str.upper,
            choices=sorted(MECHANISMS),
            default="SCRAM-SHA-256",
            help="default: %(default)s",
        )
    command_runner.add_yes(delete_parser)


async def _list(args: argparse.Namespace, admin: Admin) -> None:
    found = await admin.scram_users()
    rows = [(user, name, count) for user, each in found.items() for name, count in sorted(each.items())]
    command_runner.present(args, found, ("USER", "MECHANISM", "ITERATIONS"), rows)


async def _set_password(args: argparse.Namespace, admin: Admin) -> None:
    password = _new_password(args.user)
    found = await changes.current(admin, "the user", admin.scram_users(args.user))

    def report() -> None:
        if found is None:
            return
        is_replaced = args.mechanism in found.get(args.user, ())
        subject = "user %s, %s" % (args.user, args.mechanism)
        changes.show(subject, "old password" if is_replaced else "no password", "new password")
        if is_replaced:
            changes.show_irreversible(UNRECOVERABLE)
        else:
            changes.show_undo("users delete-password", [args.user], ["--mechanism=" + args.mechanism])

    with changes.reported(report):
        await admin.set_scram_password(args.user, password, args.mechanism)
    command_runner.done(args, "has the new password", [args.user], "password set")


def _new_password(user: str) -> str:
    if NEW_PASSWORD in os.environ:
        return os.environ[NEW_PASSWORD]
    if not sys.stdin.isatty():
        raise ConfigurationError(
            "cannot prompt for the new password because stdin is not a terminal; set %s" % NEW_PASSWORD
        )
    password = command_runner.interruptible(lambda: getpass.getpass("New password for %s: " % user))
    if command_runner.interruptible(lambda: getpass.getpass("Repeat the password: ")) != password:
        raise ConfigurationError("the passwords do not match; nothing was changed")
    return password


async def _delete_password(args: argparse.Namespace, admin: Admin) -> None:
    changes.show_irreversible(UNRECOVERABLE)
    command_runner.confirm(args, "Delete the password of user %s for %s?" % (args.user, args.mechanism))
    await admin.delete_scram_password(args.user, args.mechanism)
    command_runner.done(args, "has no password any more", [args.user], "password deleted")
