"""Reads default options for ``python -m kiel`` from the config file.

Each section holds one cluster's connection options, without the leading dashes. [DEFAULT] applies to all::

    [DEFAULT]
    brokers = localhost:9092

    [production]
    brokers = kafka1:9093,kafka2:9093
    tls = yes
    sasl-mechanism = SCRAM-SHA-512
    username = ann
"""
import io
import os
import re

from six.moves import configparser

from kiel import settings
from kiel.exc import ConfigurationError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Iterable, List, Optional  # noqa: F401

# The environment variable that overrides the default path.
VARIABLE = "KIEL_CONFIG"
PLACE = os.path.join("~", ".config", "kiel.ini")

DEFAULT = "DEFAULT"

# configparser appends an indented line to the previous value, which errors and prompts may show.
_MERGED_OPTION = re.compile(r"\n.*=|\npassword\s|\spassword\s*[=:]", re.IGNORECASE)


def read(cluster, options, flags):
    # type: (Optional[str], Iterable[str], Iterable[str]) -> Dict[str, Any]
    """Return {option: value} for a cluster's section. `options` lists the valid names, and `flags` the boolean ones.

    Raise ConfigurationError if the file or section is unreadable or invalid. Errors never quote a value or an unknown
    option name: on a malformed line, either may contain a password.
    """
    path = os.path.expanduser(os.environ.get(VARIABLE) or PLACE)
    if cluster is None and not os.environ.get(VARIABLE) and not os.path.exists(path):
        return {}
    lines = _read_lines(path)
    parser = _parse(path, lines)
    if cluster is not None and not parser.has_section(cluster):
        known = ", ".join(parser.sections()) or "none"
        raise ConfigurationError("%s has no section for that cluster; available sections: %s" % (path, known))
    found = {}  # type: Dict[str, Any]
    for name, value in parser.items(cluster) if cluster is not None else parser.defaults().items():
        option = name.replace("-", "_")
        if option not in options:
            number = next(n for n, line in enumerate(lines, 1) if re.split("[=:]", line)[0].strip().lower() == name)
            known = ", ".join(options).replace("_", "-")
            raise ConfigurationError("%s: line %d has an unknown option; use one of %s" % (path, number, known))
        if option != "password" and _MERGED_OPTION.search(value):
            raise ConfigurationError(
                "%s: the value of %s runs into another option; put each option on its own unindented line"
                % (path, name)
            )
        found[option] = _truth(path, name, value) if option in flags else value
    return found


def _read_lines(path):
    # type: (str) -> List[str]
    try:
        with io.open(path, encoding="utf-8-sig") as source:
            return list(source)
    except EnvironmentError as error:
        reason = error.strerror
    except UnicodeError:
        reason = "it is not valid UTF-8"
    # Raised outside the handler, because a UnicodeError holds the file's contents.
    raise ConfigurationError("cannot read the config file %s: %s" % (settings.describe_path(path), reason))


def _parse(path, lines):
    # type: (str, List[str]) -> Any
    parser = configparser.RawConfigParser()
    try:
        # Python 2.7 has only readfp.
        (parser.read_file if hasattr(parser, "read_file") else parser.readfp)(io.StringIO(u"".join(lines)))
        return parser
    except configparser.ParsingError as error:
        number = error.errors[0][0] if getattr(error, "errors", None) else error.lineno
        problem = "is malformed; expected [section] or option = value"
    except configparser.Error as error:
        number, problem = error.lineno, "repeats a section or an option; remove the duplicate"
    # Raised outside the handler, because configparser's errors quote the line.
    raise ConfigurationError("%s: line %d %s" % (path, number, problem))


def _truth(path, name, value):
    # type: (str, str, str) -> bool
    words = {"yes": True, "true": True, "on": True, "1": True, "no": False, "false": False, "off": False, "0": False}
    if value.lower() not in words:
        raise ConfigurationError("%s: %s must be yes or no" % (path, name))
    return words[value.lower()]
