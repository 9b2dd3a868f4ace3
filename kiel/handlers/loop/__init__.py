"""``consume_until_closed``: one topic's consume loop."""

from kiel.handlers.loop.consume_loop import consume_until_closed

__all__ = ["consume_until_closed"]
