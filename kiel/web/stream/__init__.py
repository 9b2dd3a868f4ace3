"""Streams a topic to browsers, as server-sent events or over WebSockets."""

from kiel.web.stream.handler import TopicStreamHandler
from kiel.web.stream.topic_stream import TopicStream

__all__ = ["TopicStream", "TopicStreamHandler"]
