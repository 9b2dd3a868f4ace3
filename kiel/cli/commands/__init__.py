"""All commands but the doctor, and the table of commands."""

from collections.abc import Callable
from types import ModuleType

lazy from kiel.cli import doctor
lazy from kiel.cli.commands import (
    acls,
    cluster,
    configs,
    consume,
    copy_topic,
    groups,
    produce,
    quotas,
    replay,
    topics,
    transactions,
    users,
)

# {name: a function that loads and returns the command's module}, in the order of the help text
COMMANDS: dict[str, Callable[[], ModuleType]] = {
    "doctor": lambda: doctor,
    "topics": lambda: topics,
    "groups": lambda: groups,
    "produce": lambda: produce,
    "consume": lambda: consume,
    "copy": lambda: copy_topic,
    "replay": lambda: replay,
    "configs": lambda: configs,
    "acls": lambda: acls,
    "users": lambda: users,
    "quotas": lambda: quotas,
    "transactions": lambda: transactions,
    "cluster": lambda: cluster,
}
