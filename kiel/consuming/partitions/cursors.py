"""The cursors through which a consumer's iterators deliver records without a call."""

from kiel.runtime import clock
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.consuming.iterator import Cursor


class Cursors:
    def __init__(self, client: Consumer) -> None:
        self.by_topic: dict[str, Cursor] = {}
        self._alarm = clock.Alarm(lambda: client.loop, self.end_all)

    def add(self, cursor: Cursor) -> None:
        """Track a Cursor until its deadline, so that its records are committed even while the application waits."""
        self._alarm.set_by(cursor.deadline)
        self.by_topic[cursor.reader.topic] = cursor

    def report(self) -> None:
        for cursor in list(self.by_topic.values()):
            cursor.report()

    def end(self, topic: str) -> None:
        if topic in self.by_topic:
            self.by_topic.pop(topic).end()

    def end_all(self) -> None:
        for topic in list(self.by_topic):
            self.end(topic)

    def stop(self) -> None:
        self.end_all()
        self._alarm.stop()
