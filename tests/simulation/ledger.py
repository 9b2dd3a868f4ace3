"""What the operations workloads add to the History: exactly which records must take effect, and which have."""

import collections

# The kind of Condition whose subject is a Ledger
LEDGER = "ledger"

DUE = "is due"
REPLAYED = "is due after a seek"
SKIPPED = "is skipped by a seek"
OPTIONAL = "is optional"
DONE = "is done"

# The `item` is a record id, or a name for another effect. Items with the same `stream` are ordered, unless it is None.
Posting = collections.namedtuple("Posting", "time kind item stream")


class Ledger:
    """``due`` is {item: stream} for the items that have yet to take effect."""

    def __init__(self, history):
        self._history = history
        self.postings = []
        self.due = {}
        history.mark(LEDGER, self)

    def _post(self, kind, item, stream=None):
        self._history.log("ledger", f"{item} {kind}")
        self.postings.append(Posting(self._history.now(), kind, item, stream))
        self.due.pop(item, None)

    def expect(self, item, stream=None):
        """The item must take effect once, after the earlier ones of its stream."""
        self._post(DUE, item, stream)
        self.due[item] = stream

    def replay(self, item, stream):
        """Like ``expect``, because a seek to the item or an earlier one has resolved."""
        self._post(REPLAYED, item, stream)
        self.due[item] = stream

    def skip(self, item):
        """A seek past the item has resolved."""
        self._post(SKIPPED, item)

    def allow(self, item):
        """The item may take effect once more, or never."""
        self._post(OPTIONAL, item)

    def done(self, item):
        self._post(DONE, item)
