"""Reads a properties file and tracks which of its properties were used."""

import os
import re

import javaproperties
import six

from kiel import config_file_reader, settings
from kiel.exc import ConfigurationError

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, List, Optional, Union  # noqa: F401

# Only librdkafka has these properties, and its tools treat a backslash as an ordinary character.
_LITERAL_LINE = re.compile(
    r"^[ \t]*(sasl\.(username|password|oauthbearer\.(client\.(id|secret)|extensions))"
    r"|(ssl\.(ca|certificate|key)|https\.ca)\.location)\b.*",
    re.MULTILINE,
)

# Anything else may be part of a secret whose previous line lacks its backslash.
_PROPERTY_NAME = re.compile(r"([a-z]+(\.[a-z0-9_]+)+|debug|retries)\Z")


class Properties(object):
    """Each ``take`` method marks its properties as used. An empty value counts as absent."""

    def __init__(self, values):
        # type: (Dict[str, str]) -> None
        self.unused = dict(values)
        # The names of unused options in sasl.jaas.config, with None for one that is not safe to log
        self.unused_options = []  # type: List[Optional[str]]

    def take(self, *names):
        # type: (*str) -> Optional[str]
        """Return the value of the first of the equivalent `names` that has one."""
        values = [self.unused.pop(name, None) for name in names]
        return next((value for value in values if value), None)

    def take_choice(self, choices, *names):
        # type: (Dict[str, Any], *str) -> Any
        """Look the value up in `choices`, ignoring letter case."""
        value = self.take(*names)
        if value is None:
            return None
        spellings = {choice.lower(): choice for choice in choices}
        return choices[settings.one_of(names[0], spellings.get(value.lower(), value), sorted(choices))]

    def take_number(self, *names):
        # type: (*str) -> Optional[float]
        value = self.take(*names)
        if value is None:
            return None
        if not re.match(r"-?[0-9]{1,20}(\.[0-9]+)?\Z", value):
            raise ConfigurationError("%s must be a number" % " or ".join(names))
        return float(value) if "." in value else int(value)

    def discard(self, prefix):
        # type: (str) -> None
        self.take(*[name for name in self.unused if name.startswith(prefix)])

    def refuse(self, name, advice):
        # type: (str, str) -> None
        """Raise ConfigurationError if the property is set."""
        if self.take(name):
            raise ConfigurationError("%s is not supported; %s" % (name, advice))

    def unused_names(self):
        # type: () -> List[str]
        """Return the unused properties' names in a form that is safe to log."""
        names = sorted(name for name, value in self.unused.items() if value and _PROPERTY_NAME.match(name))
        names += sorted("%s in sasl.jaas.config" % (name or "an unknown option") for name in self.unused_options)
        malformed = sum(not _PROPERTY_NAME.match(name) for name in self.unused)
        return names + (["%d unrecognized line(s)" % malformed] if malformed else [])


class PropertyFile(Properties):
    def __init__(self, path):
        # type: (Union[str, os.PathLike[str]]) -> None
        try:
            data = config_file_reader.read(os.path.expanduser(path))
        except (EnvironmentError, AttributeError, TypeError, ValueError) as error:
            reason = getattr(error, "strerror", None) or "expected a path"
            six.raise_from(ConfigurationError("cannot read the file: %s" % reason), None)
        try:
            text = data.decode(config_file_reader.encoding_of(data))
        except UnicodeError:
            text = data.decode("latin-1")
        if "\0" in text:
            raise ConfigurationError("this is not a text file in UTF-8, UTF-16 or ISO 8859-1")
        try:
            parsed = javaproperties.loads(_LITERAL_LINE.sub(lambda line: line.group().replace("\\", "\\\\"), text))
        except ValueError:
            six.raise_from(ConfigurationError("invalid \\u escape; write a backslash as \\\\"), None)
        super(PropertyFile, self).__init__({name: value.strip() for name, value in parsed.items()})
