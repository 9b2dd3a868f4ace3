"""Escapes text from records and other clients, so that it cannot forge log lines or control a terminal."""

import logging
import re
lazy import traceback

# Characters that can start a line, move the cursor, or change colours or the text direction.
# Lone surrogates are included, because UTF-8 cannot encode them.
_CONTROL_CHARACTERS = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff\ud800-\udfff]")


def plain(text: str) -> str:
    """Return `text` with control characters escaped, as in \\x1b."""
    return _CONTROL_CHARACTERS.sub(lambda found: found.group().encode("unicode_escape").decode("ascii"), text)


def _escape_traceback(record: logging.LogRecord, error: BaseException) -> None:
    """A traceback repeats the error's message. Formatters use ``exc_text`` if it is set."""
    parts = traceback.format_exception(error)
    escaped = []
    for part in parts:
        # Frames and the members of an exception group are indented. An error's own line is not.
        lines = part.split("\n") if part[:1].isspace() else [part.removesuffix("\n"), ""]
        escaped.append("\n".join(map(plain, lines)))
    if escaped != parts:
        record.exc_text = "".join(escaped).removesuffix("\n")


class _Escaper(logging.Filter):
    def filter(self, record: logging.LogRecord) -> bool:
        if record.exc_info and record.exc_info[1] is not None:
            _escape_traceback(record, record.exc_info[1])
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
