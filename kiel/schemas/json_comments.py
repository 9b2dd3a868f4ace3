"""Parses JSON that may contain comments, as Java's Avro allows in a schema."""

import json
import re
from typing import Any

_STRING_OR_COMMENT = re.compile(r'("(?:[^"\\]|\\.)*")|//[^\r\n]*|/\*.*?\*/', re.DOTALL)


def loads(text: str) -> Any:
    """Return the parsed text, or raise ValueError. Comments become spaces, so an error has the right position."""
    try:
        return json.loads(text)
    except ValueError:
        return json.loads(_STRING_OR_COMMENT.sub(lambda found: found.group(1) or re.sub(".", " ", found.group()), text))
