"""``python -m kiel``: what helps whoever runs applications that use kiel."""
import os
import sys

import six

from kiel import __version__
from kiel.cli import doctor, options
from kiel.cli.arguments import Parser
from kiel.exc import KielError, NoBrokersError, text_of

if six.PY3:
    from kiel.cli.commands import COMMANDS
else:
    from kiel.cli.python3 import COMMANDS


def parser():
    """What reads the arguments; "run" in its result is a function of that result, and gives the exit status."""
    made = Parser(prog="kiel" if os.path.basename(sys.argv[0]) == "kiel" else "python -m kiel")
    made.add_argument("--version", action="version", version="kiel %s" % __version__)
    commands = made.add_subparsers(metavar="COMMAND", dest="command")
    commands.required = True
    for command in (doctor,) + COMMANDS:
        command.add_to(commands)
    return made


def main(arguments=None):
    """Run the command that `arguments` (or the process's own) name, and give the exit status."""
    chosen = parser().parse_args(arguments)
    try:
        if hasattr(chosen, "brokers"):
            options.complete(chosen)
        return chosen.run(chosen)
    except KeyboardInterrupt:
        return 130
    except KielError as error:
        hint = "; run `kiel doctor` to diagnose the connection" if isinstance(error, NoBrokersError) else ""
        sys.stderr.write(six.ensure_str("kiel %s: %s%s\n" % (chosen.command, text_of(error), hint)))
        return 1
