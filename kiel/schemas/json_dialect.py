"""Rewrites what Java's JSON Schema validators accept, but jsonschema-rs does not. The same values stay valid."""

import re
from typing import Any

# The keywords whose values are data, and those whose values are {name: schema}
_DATA = "const", "default", "enum", "examples"
_NAMED_SCHEMAS = "properties", "patternProperties", "definitions", "$defs", "dependencies", "dependentSchemas"


def standardized(schema: Any) -> Any:
    """Return a copy of a parsed schema, or of a list of them."""
    if isinstance(schema, list):
        return list(map(standardized, schema))
    if not isinstance(schema, dict):
        return schema
    return {keyword: _standardized_keyword(keyword, value) for keyword, value in schema.items()}


def _standardized_keyword(keyword: str, value: Any) -> Any:
    if keyword == "examples" and not isinstance(value, list):
        return [value]
    if keyword == "pattern" and isinstance(value, str):
        return _pattern(value)
    if keyword in _NAMED_SCHEMAS and isinstance(value, dict):
        rename = _pattern if keyword == "patternProperties" else str
        return {rename(name): standardized(each) for name, each in value.items()}
    return value if keyword in _DATA else standardized(value)


def _pattern(text: str) -> str:
    r"""Escape a hyphen that follows a character class, as in ``[\w-.]``, so that it does not start a range."""
    return re.sub(r"(\\[dswDSW])-|\\.", lambda match: match[1] + r"\x2d" if match[1] else match[0], text)
