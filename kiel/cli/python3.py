"""What stands in on Python 2.7 for the commands that are written for Python 3."""
import argparse

from kiel.exc import UsageError

NAMES = "topics groups produce consume copy replay configs acls users quotas transactions cluster".split()


class _Python3(object):
    def __init__(self, name):
        self._name = name

    def add_to(self, commands):
        # With another prefix character, options count as ordinary arguments.
        parser = commands.add_parser(self._name, help="(requires Python 3.8+)", add_help=False, prefix_chars="+")
        parser.add_argument("rest", nargs=argparse.REMAINDER)
        parser.set_defaults(run=self._refuse)

    def _refuse(self, _):
        raise UsageError("this command requires Python 3.8 or later")


COMMANDS = tuple(_Python3(name) for name in NAMES)
