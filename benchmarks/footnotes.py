"""Footnotes for published figures."""


class Footnotes:
    """The notes of one table or paragraph. Only ``marker()`` creates a marker, so each one has its note.

    The `caption` is a note for the whole table, so it needs no marker.
    """

    def __init__(self, caption: str = "") -> None:
        self.caption = caption
        self._markers: dict[str, str] = {}

    def marker(self, note: str) -> str:
        """Return the text to append to a figure or label."""
        if note == self.caption:
            return ""
        return " " + self._markers.setdefault(note, "[%d]" % (len(self._markers) + 1))

    def notes(self) -> list[str]:
        return ["%s %s" % (marker, note) for note, marker in self._markers.items()]
