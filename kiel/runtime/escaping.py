"""Escapes text from records and other clients, so that it cannot forge log lines or control a terminal."""

import logging
import re

# Characters that can start a line, move the cursor, or change colours or the text direction.
# Lone surrogates are included, because UTF-8 cannot encode them.
_CONTROL_CHARACTERS = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff\ud800-\udfff]")


def plain(text: str) -> str:
    """Return `text` with control characters escaped, as in \\x1b."""
    return _CONTROL_CHARACTERS.sub(lambda found: found.group().encode("unicode_escape").decode("ascii"), text)


class _Escaper(logging.Filter):
    def filter(self, record: logging.LogRecord) -> bool:
        try:
            message = record.getMessage()
        except Exception:  # __str__ may raise anything. The handler fails in the same way, and reports it
            return True
        if _CONTROL_CHARACTERS.search(message):
            record.msg = plain(message)
            record.args = ()
        return True


_ESCAPER = _Escaper()


def logger(name: str) -> logging.Logger:
    """Return a module's logger, whose messages are escaped. A parent logger's filter would not apply to it."""
    found = logging.getLogger(name)
    found.addFilter(_ESCAPER)
    return found
