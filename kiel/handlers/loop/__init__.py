"""``consume_until_closed``: one topic's consume loop."""

# Load this now, so that the first dead letter does not block the event loop.
from kiel.handlers.failures import dead_letter_writer  # noqa: F401
from kiel.handlers.loop.entry_point import consume_until_closed

__all__ = ["consume_until_closed"]
