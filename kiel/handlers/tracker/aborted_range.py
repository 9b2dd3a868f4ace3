"""Keeps a second seek from skipping the records whose transactional output a rewind has aborted.

Two forward seeks before the end of the replay still leave those records without output: one beyond the old position,
and one after ``process()`` has ended. kiel does not always warn.
"""

from typing import NamedTuple


class AbortedRange(NamedTuple):
    """The offsets from ``first`` up to ``stop`` must be read again. ``rewound_from`` was the position until then."""

    first: int
    stop: int
    rewound_from: int

    def joined(self, other: AbortedRange) -> AbortedRange:
        return AbortedRange(
            min(self.first, other.first), max(self.stop, other.stop), max(self.rewound_from, other.rewound_from)
        )

    def skipped(self, position: int, target: int) -> range:
        """Return those of its offsets that a seek from `position` to `target` would skip."""
        return range(max(position, self.first), min(target, self.stop))
