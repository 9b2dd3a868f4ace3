"""Parses ``sasl.jaas.config``."""

import re

from kiel.exc import ConfigurationError

# A JAAS entry is: LoginModule flag name=value ... ;
_QUOTED = r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'"""
_UNQUOTED = r"""[^\s"';=]+(?=[\s;]|\Z)"""
_OPTION = r"(%s|[\w.$-]+)\s*=\s*(%s|%s)\s*" % (_QUOTED, _QUOTED, _UNQUOTED)
# The group matches the values, in which // and /* start no comment.
_COMMENT = re.compile(r"(%s|=\s*(?!/\*|//\s)%s)|//.*|/\*[\s\S]*?(?:\*/|\Z)" % (_QUOTED, _UNQUOTED))
_ENTRY = re.compile(r"(?i)[\w.$]+\s+(?:required|requisite|sufficient|optional)\s*((?:%s)*);?\Z" % _OPTION)
_ESCAPES = dict(zip("abfnrtv", "\a\b\f\n\r\t\v"))


def parse_options(text: str | None) -> dict[str, str]:
    """Return the options of the login module in ``sasl.jaas.config``."""
    if text is None:
        return {}
    code = _COMMENT.sub(lambda match: match.group(1) or " ", text).strip()
    if code != text and not code.endswith(";"):
        raise ConfigurationError(
            "sasl.jaas.config must end with a semicolon outside comments; a // comment includes all continued lines, "
            "so use /* ... */"
        )
    entry = _ENTRY.match(code)
    if entry is None:
        raise ConfigurationError(
            'sasl.jaas.config must be one entry of the form LoginModule required name="value" ...; '
            "end each continued line with a backslash"
        )
    return {_unquote(name): _unquote(value) for name, value in re.findall(_OPTION, entry.group(1))}


def _unquote(value: str) -> str:
    """Decode a quoted string like Java's StreamTokenizer, which Kafka uses for JAAS entries."""

    def unescape(match: re.Match[str]) -> str:
        octal, character = match.groups()
        return chr(int(octal, 8)) if octal else _ESCAPES.get(character, character)

    return re.sub(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))", unescape, value[1:-1]) if value[0] in "\"'" else value
