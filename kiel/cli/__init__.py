"""The ``kiel`` command."""
import gc
import os
import sys

from kiel import __version__
from kiel.cli import error_rewriting, help_examples, help_notes, options
from kiel.cli.command_parser import CommandParser
from kiel.cli.commands import COMMANDS
from kiel.exc import AuthenticationError, KielError, NoBrokersError
from kiel.runtime import escaping
lazy from kiel.zookeeper.validation import MISPLACED_CHROOT, has_misplaced_chroot

# Python's default of 2,000 new containers is less than one batch of records. Scanning those took 10% of `kiel copy`.
GC_THRESHOLD = 100000


def parser():
    """Build the parser. In its result, ``run`` is a function that takes that result and returns the exit status."""
    return _parser_of(COMMANDS)


def _parser_of(names):
    root = CommandParser(prog="kiel" if os.path.basename(sys.argv[0]) == "kiel" else "python -m kiel")
    root.add_argument("--version", action="version", version="kiel %s" % __version__)
    commands = root.add_subparsers(metavar="COMMAND", dest="command", required=True)
    for name in names:
        COMMANDS[name]().add_to(commands)
    help_examples.add_to(root)
    help_notes.add_to(root)
    return root


def main(arguments=None):
    """Run the command that `arguments` (or the process's own) name, and give the exit status."""
    is_own_process = arguments is None
    arguments = sys.argv[1:] if is_own_process else list(arguments)
    if is_own_process:
        gc.set_threshold(GC_THRESHOLD)
    # Load only the named command. Any other first argument, such as --help, needs them all.
    root = _parser_of(arguments[:1]) if arguments and arguments[0] in COMMANDS else parser()
    if is_own_process:
        # The modules stay until the exit. Not scanning them saves a short `kiel consume` about 15% of its CPU time.
        gc.freeze()
    chosen = root.parse_args(arguments)
    try:
        if hasattr(chosen, "brokers"):
            options.complete(chosen)
        if getattr(chosen, "zookeeper", None) and has_misplaced_chroot(chosen.zookeeper):
            # Commands do not show the library's warnings while they connect.
            sys.stderr.write("warning: %s\n" % error_rewriting.with_flags(MISPLACED_CHROOT))
        return chosen.run(chosen)
    except KeyboardInterrupt:
        return 130
    except KielError as error:
        text = options.error_text(error, chosen) + _hint(error, chosen)
        sys.stderr.write("kiel %s: %s\n" % (chosen.command, escaping.plain(text)))
        return 1


def _hint(error, chosen):
    if isinstance(error, AuthenticationError) and (chosen.password or "").startswith(("'", '"')):
        return "; passwords are read literally, so do not put quotes around one in the config file"
    return "; run `kiel doctor` to diagnose the connection" if isinstance(error, NoBrokersError) else ""
