"""An argument parser whose usage errors do not repeat values, because a misplaced value may be a password."""
import argparse
import re

if False:  # Python 2.7 has no typing module.
    from typing import Any, NoReturn  # noqa: F401

# argparse passes only the formatted message to error(). These match the messages that quote a value.
_QUOTED_VALUES = (
    (r"(invalid choice): .*( \(choose from)", r"\1\2"),
    (r"(invalid \w+ value): .*", r"\1"),
    (r"(ambiguous option: [^=]*)=.*( could match)", r"\1\2"),
    (r"ignored explicit argument .*", "does not take a value"),
)

_OPTION = re.compile(r"(--[a-z][a-z.-]*|-[a-zA-Z])(=|\Z)")


class Parser(argparse.ArgumentParser):
    """Names the offending option in an error, but not its value. Subparsers use the same class."""

    def parse_args(self, args=None, namespace=None):
        # type: (Any, Any) -> Any
        parsed, unknown = self.parse_known_args(args, namespace)
        if unknown:
            names = [match.group(1) if match else "<value>" for match in map(_OPTION.match, unknown)]
            hint = "; set KIEL_PASSWORD instead of --password" if "--password" in names else ""
            self.error("unrecognized arguments: %s%s" % (" ".join(names), hint))
        return parsed

    def error(self, message):
        # type: (str) -> NoReturn
        for pattern, replacement in _QUOTED_VALUES:
            message = re.sub(pattern, replacement, message, flags=re.DOTALL)
        super(Parser, self).error(message)
