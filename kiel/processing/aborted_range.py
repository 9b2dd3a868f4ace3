"""Keeps a second seek from skipping the records whose transactional output a rewind has aborted."""

from __future__ import annotations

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

    def limit_seek(self, position: int, target: int) -> int:
        """Return where a seek from `position` to `target` ends.

        Up to ``rewound_from``, the application expects the skipped records to have their output. Only a seek beyond it
        is meant to skip work.
        """
        unread = max(position, self.first)
        if unread >= self.stop or target > self.rewound_from:
            return target
        return min(unread, target)
