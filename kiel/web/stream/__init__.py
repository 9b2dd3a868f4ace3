"""Streams a topic to browsers, as server-sent events or over WebSockets."""
